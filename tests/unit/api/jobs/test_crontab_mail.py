"""The plan of an import names the users who would lose cron's mail."""

from __future__ import annotations

import pytest

from tests.unit.api.samples import imported

LOSS = "root loses cron's mail. To keep it, "
ADDRESS, RECEIVER = "set MAILTO to a full address", "have an admin add a mail receiver"
RELAY = {"to": "ops@example.org", "server": "smtp://mail.example.org"}


def remarks(client, text, **more):
    found = imported(client, f"{text}\n", user="root", environment={}, **more)[-1]["remarks"]
    return [remark for remark in found if " mail" in remark]


@pytest.mark.parametrize(
    ("setting", "owner", "receiver", "expected"),
    [
        ("", "", None, [f"{LOSS}{ADDRESS}, and {RECEIVER}"]),
        ("", "", RELAY, [LOSS + ADDRESS]),
        ("MAILTO=a@example.org", "a@example.org", None, [LOSS + RECEIVER]),
        ("MAILTO=a@example.org", "a@example.org", RELAY | {"every_job": False}, [LOSS + RECEIVER]),
        ("MAILTO=a@example.org", "a@example.org", RELAY, []),
        ("MAILTO=a@example.org", "a@example.org", {"kind": "mail", "on": ["output"]}, []),
        ("MAILTO=a@example.org, ops", "a@example.org,ops@localhost", RELAY, [LOSS + ADDRESS]),
        (
            "MAILTO=ops",
            "ops@localhost",
            {"to": "root"},
            ["the leader sends all mail, so ops@localhost is on the leader's machine"],
        ),
        ('MAILTO=""', "", None, []),
        ("MAILTO=/dev/null", "", None, []),
    ],
)
def test_the_remedy_names_what_is_missing(admin, cluster, setting, owner, receiver, expected):
    if receiver:
        assert admin("POST", "/v1/notify", {"name": "me", **receiver}).status == 201
    assert remarks(admin, f"{setting}\n@daily x") == expected
    assert cluster.views["x-agent1"].job.owner_email == owner


def test_a_line_that_leaves_cron_no_output_loses_no_mail(admin):
    silent = (">/dev/null 2>&1", "> /dev/null 2> /dev/null", "2>/dev/null >/dev/null", ">>log 2>&1", "&>/dev/null")
    mailed = (">/dev/null", "2>/dev/null", "2>&1 >/dev/null", "2>&1", ">/dev/null 2>&1 || echo failed")
    assert tuple(end for end in (*silent, *mailed) if remarks(admin, f"@daily x {end}")) == mailed


def test_a_line_with_the_option_n_of_cronie_needs_no_mail_for_successful_runs(admin):
    admin("POST", "/v1/notify", {"name": "me", **RELAY})
    assert remarks(admin, "MAILTO=a@example.org\n@daily -n x", cron="cronie") == []
    assert admin("GET", "/v1/jobs/x-agent1").json["notify"]["on"] == ["failure", "recovery", "missed"]


def test_a_stored_job_may_have_lost_its_address(admin):
    text = "MAILTO=a@example.org\n@daily x"
    admin("POST", "/v1/notify", {"name": "me", **RELAY})
    assert remarks(admin, text) == []
    admin("PATCH", "/v1/jobs/x-agent1", {"owner_email": None})
    assert remarks(admin, text) == [f"{LOSS}give the job the owner_email a@example.org, and the event output"]
