"""How a repeated import finds the job of a line, and which lines it refuses."""

from __future__ import annotations

import pytest
from msgspec.structs import asdict

from meshcron.domain.model import Job
from meshcron.service.crontab_lines import LineMark
from meshcron.service.edits import with_current_state
from meshcron.text.cron.crontab import TAKEN_OVER
from tests.unit.api.samples import imported

TEXT = "MAILTO=ops\nDIR=/srv\n0 3 * * * test -e flag && tidy\n"

MACHINE = {"LANG": "C.UTF-8"}


def last_line(admin, text=TEXT, **more):
    return imported(admin, text, **{"user": "root", "environment": MACHINE} | more)[-1]


def match(admin):
    line = last_line(admin)
    return line["kind"], line["job"]["name"]


@pytest.fixture(params=["marked", "0.9.0"])
def job(request, admin, cluster):
    """The path of an imported job. Release 0.9.0 stored only the mark of the source."""
    name = last_line(admin)["job"]["name"]
    if request.param == "0.9.0":
        cluster.add_job(**asdict(cluster.views[name].job) | {"metadata": {"meshcron.source": "crontab"}})
    return f"/v1/jobs/{name}"


@pytest.mark.parametrize(
    "edits",
    [
        [],
        [{"schedule": "@hourly"}, {"command": "other"}],
        [{"env": {"DIR": "/data"}}, {"payload": "x"}],
        [{"timeout": "1h"}, {"metadata": None}, {"run_as_user": "alice", "tags": None}],
    ],
)
def test_a_job_remembers_its_line_through_edits_and_a_rename(admin, job, edits):
    assert [admin("PATCH", job, edit).status for edit in edits] == [200] * len(edits)
    assert admin("POST", f"{job}/rename", {"new_name": "renamed"}).status == 200
    assert match(admin) == ("same", "renamed")


def test_a_job_remembers_its_line_if_a_response_is_sent_back_with_changes(admin, job):
    shown = admin("GET", job).json
    assert not shown["metadata"]
    assert admin("PUT", job, shown | {"schedule": "@hourly"}).status == 201
    assert match(admin) == ("same", "tidy-agent1")


def test_an_export_has_the_line_so_that_the_job_can_be_renamed_in_a_file(admin, job):
    [exported] = admin("GET", "/v1/export").json
    [change] = admin("POST", "/v1/apply", {"jobs": [exported], "source": "git"}).json["changes"]
    assert change["action"] == "same"
    renamed = exported | {"name": "renamed", "command": "other"}
    assert admin("POST", "/v1/apply", {"jobs": [renamed], "source": "git"}).status == 200
    assert match(admin) == ("same", "tidy-agent1")  # the original precedes its copy
    admin("DELETE", job)
    assert match(admin) == ("same", "renamed")


def test_a_job_that_was_corrected_before_it_had_a_mark_is_found(admin, cluster):
    env = MACHINE | {"DIR": "/srv", "MAILTO": "ops"}
    fields = {"schedule": "0 3 * * *", "command": "if test -e flag; then tidy; fi", "env": env}
    cluster.add_job("old", **fields, tags={"meshcron.host": "agent1"}, metadata={"meshcron.source": "crontab"})
    assert match(admin) == ("same", "old")
    admin("PATCH", "/v1/jobs/old", {"schedule": "@hourly", "env": {"DIR": "/data"}})
    assert match(admin) == ("same", "old")


def test_the_same_line_of_another_machine_gets_its_own_job(admin, job):
    admin("PATCH", job, {"schedule": "@hourly"})
    assert last_line(admin, agent="agent2")["job"]["name"] == "tidy-agent2"


def test_lines_that_differ_only_in_a_variable_keep_their_own_jobs(admin):
    text = "DB=a\n@daily dump\nDB=b\n@daily dump\n"
    last_line(admin, text)
    admin("PATCH", "/v1/jobs/dump-agent1", {"env": {"DB": "b"}})
    admin("PATCH", "/v1/jobs/dump-agent1-2", {"env": {"DB": "c"}})
    found = [(line["kind"], line["job"]["name"]) for line in imported(admin, text, user="root") if line["job"]]
    assert found == [("same", "dump-agent1"), ("same", "dump-agent1-2")]


@pytest.mark.parametrize("command", ["tidy", "PGPASSWORD=hunter22 tidy"])
@pytest.mark.parametrize("edit", [("DIR=/srv", "DIR=/data"), ("0 3 *", "0 5 *")])
def test_an_edited_line_is_not_taken_over_while_its_earlier_job_runs(admin, command, edit):
    text = f"DIR=/srv\n0 3 * * * {command}\n"
    last_line(admin, text)
    admin("PATCH", "/v1/jobs/tidy-agent1", {"disabled": False})
    for _ in range(2):  # a plain import adds the line's own job, which changes nothing
        line = last_line(admin, text.replace(*edit), take_over=True)
        assert (line["kind"], "tidy-agent1 already runs this command" in line["remarks"][0]) == ("left", True)
        assert last_line(admin, text.replace(*edit))["job"]["name"] == "tidy-agent1-2"
    admin("DELETE", "/v1/jobs/tidy-agent1")
    assert last_line(admin, text.replace(*edit), take_over=True)["kind"] == "same"


def test_a_second_line_with_the_command_of_a_line_that_is_still_there_is_taken_over(admin):
    last_line(admin, "0 3 * * * tidy\n")
    admin("PATCH", "/v1/jobs/tidy-agent1", {"disabled": False})
    lines = imported(admin, f"0 5 * * * tidy\n{TAKEN_OVER}0 3 * * * tidy\n", user="root", take_over=True)
    assert ([line["kind"] for line in lines], "this command" in str(lines)) == (["job", "off"], False)


@pytest.mark.parametrize(
    ("user", "text"),
    [
        ("root", "0 3 * * PGPASSWORD=hunter22 pg_dump"),
        ("root", "0 3 * PGPASSWORD='a hunter22' pg_dump"),
        ("root", "0 3 * * postgres://db:hunter22@host/x dump"),
        ("", "@daily PGPASSWORD=hunter22 pg_dump"),
        ("", "0 3 * * * PGPASSWORD=hunter22 pg_dump"),
    ],
)
def test_the_error_of_a_malformed_line_quotes_no_password(admin, user, text):
    line = last_line(admin, f"{text}\n", user=user)
    assert (line["kind"], "hunter22" in str(line)) == ("error", False)


def test_a_revert_keeps_the_line_that_a_job_remembers_now():
    old, current = (Job(name="a", schedule="@daily", metadata={"meshcron.line": mark}) for mark in ("1.2@a", "3.4@a"))
    assert with_current_state(old, current) == current


def test_the_mark_of_a_line_never_changes():
    job = Job(name="a", schedule="@daily", command="tidy ü", env={"B": "2", "A": "1"}, tags={"meshcron.host": "db1"})
    assert str(LineMark.of(job)) == "4f6d0df44520.733a0eb7f312@db1"


@pytest.mark.parametrize(
    ("cron", "text", "why"),
    [
        ("debian", "0 3 * * fri#2 x", "cron ignores '#2' in fri#2, and runs the line at '0 3 * * fri'. Write that"),
        ("debian", "0~30 3 * * * x", "cron ignores '~30' in 0~30"),
        ("debian", "0 3 * * mon,sat-sun x", "cron ignores 'sat-sun' in mon,sat-sun"),
        ("cronie", "0 1,22-2 * * * x", "cron ignores '22-2' in 1,22-2"),
        ("busybox", "5/10 3 * * * x", "cron ignores '/10' in 5/10"),
        ("debian", "@daily x \\", "cron does not continue it. Put the command on one line"),
        ("debian", "export DIR=/srv\n@daily rm -r $DIR/*", "does not use line 1, which sets a variable for this job"),
        ("cronie", 'DIR="/srv" # ours\n@daily rm -r $DIR/*', "does not use line 1"),
        ("busybox", "# ours\nDIR=/srv\n@daily rm -r $DIR/*", "does not use line 2"),
        ("debian", "CRON_TZ=Asia/Tokyo\n@daily x", "ignores CRON_TZ=Asia/Tokyo. Remove the setting"),
        ("cronie", "RANDOM_DELAY=10m\n@daily x", "RANDOM_DELAY must be a number of minutes"),
        ("debian", "MAILTO=a@b@c\n@daily x", "MAILTO must be a list of mail addresses"),
    ],
)
def test_a_line_is_refused_if_a_part_of_it_or_of_its_settings_would_be_ignored(admin, cluster, cron, text, why):
    line = last_line(admin, f"{text}\n", cron=cron)
    assert (line["kind"], why in line["remarks"][0], cluster.views) == ("error", True, {}), line


@pytest.mark.parametrize("above", ["My jobs", "61 * * * * A=1 x", "# export A=1", "CRON_TZ=Europe/Berlin"])
def test_a_line_is_imported_below_a_line_that_withholds_no_setting_from_it(admin, above):
    assert last_line(admin, f"{above}\n@daily x\n")["kind"] == "job"


def test_a_refused_line_keeps_the_job_that_an_earlier_release_imported(admin, cluster):
    cluster.add_job("old", schedule="0 3 * * fri", command="x", tags={"meshcron.host": "agent1"})
    line = last_line(admin, "CRON_TZ=Asia/Tokyo\n0 3 * * fri#2 x\n")
    assert (line["kind"], line["job"]["name"], "cron ignores '#2'" in str(line["remarks"])) == ("same", "old", True)


@pytest.mark.parametrize(
    ("cron", "minutes", "schedule", "jitter"),
    [
        ("cronie", 10, "0 3 * * *", "10m"),
        ("cronie", 1440, "*/5 * * * *", "24h"),
        ("cronie", 0, "@daily", None),
        ("cronie", 10, "@reboot", None),
        ("debian", 10, "@daily", None),
    ],
)
def test_the_random_delay_of_cronie_becomes_jitter(admin, cron, minutes, schedule, jitter):
    last_line(admin, f"RANDOM_DELAY={minutes}\n{schedule} x\n", cron=cron)
    assert [job.get("jitter") for job in admin("GET", "/v1/export").json] == [jitter]
