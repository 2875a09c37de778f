"""Which advice a write gets, and how its remedy is worded."""

import asyncio

import pytest

from meshcron.service.advice.remedies import HOST, Advice
from tests.unit.service.advice.reviewed import job, messages, review


def test_review_of_a_plain_job_reads_neither_members_nor_containers():
    plain = review([])
    asyncio.run(plain.list_containers([job()]))
    assert plain.of_write(job()) == []


@pytest.mark.parametrize(
    ("patch", "count"), [(None, 1), ({"owner": "me"}, 1), ({"disabled": True}, 0), ({"paused_until": None}, 0)]
)
def test_a_crontab_style_escaped_percent_sign_in_a_command_gets_advice(patch, count):
    # A patch that only pauses or disables the job gets no advice.
    assert ["write % instead" in one for one in messages([], patch, command=r"date +\%F")] == [True] * count
    assert messages([], patch, command="date +%F") == []


def test_setting_a_cron_variable_on_a_job_gets_advice_to_use_the_equivalent_option():
    """Variables such as `MAILTO` and `CRON_TZ` configure cron, but not meshcron. The advice shows the meshcron command
    that has the same effect."""
    env = {"SHELL": "/bin/bash", "HOME": "/srv", "CRON_TZ": "Europe/Berlin", "MAILTO": "me@example.org", "PATH": "/bin"}
    assert [one.partition("Try: ")[2] for one in messages([], env=env, command="echo $RANDOM | cat")] == [
        "meshcron set dump --tz Europe/Berlin",
        "meshcron set dump --cwd /srv",
        "meshcron set dump --owner-email me@example.org",
        "meshcron set dump -- /bin/bash -c 'echo $RANDOM | cat'",
    ]
    # A patch gets this advice only for the variables that it sets.
    assert messages([], {"env": {"PATH": "/bin"}}, env=env) == []


@pytest.mark.parametrize(
    ("edit", "options", "in_file", "in_form"),
    [
        ({HOST: "nas"}, "--on nas", "tags: {meshcron.host: nas}", "choose the machine nas"),
        ({"on_parent": True}, "--on-parent", "on_parent: true", 'select "On the parent\'s machine"'),
        ({"start_deadline": "24h"}, "--start-deadline 24h", "start_deadline: 24h", 'set "Start deadline" to 24h'),
        ({"command": ("sh", "a #b")}, "-- sh 'a #b'", "command: \"sh 'a #b'\"", "set \"Command\" to sh 'a #b'"),
        (
            {"tags.rol": None, "tags.role": "web:2"},
            "--clear tag.rol --tag role=web:2",
            'remove tags.rol, tags: {role: "web:2"}',
            'remove rol from "Tags", enter role=web:2 in "Tags"',
        ),
    ],
)
def test_a_suggested_fix_is_worded_differently_for_the_cli_a_job_file_and_the_web_form(edit, options, in_file, in_form):
    found = [Advice("", "", (edit,)).remedy_text("a", style) for style in ("command", "file", "form")]
    assert found == [f"meshcron set a {options}", in_file, in_form]


@pytest.mark.parametrize(("minutes", "remedies"), [("30", ["meshcron set dump --jitter 30m"]), ("0", [])])
def test_the_remedy_for_random_delay_keeps_the_schedule(minutes, remedies):
    found = messages([], env={"RANDOM_DELAY": minutes})
    assert [message.partition("Try: ")[2] for message in found] == remedies
