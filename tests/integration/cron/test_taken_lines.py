"""A real agent follows the crontabs of its machine, which the real program crontab installs."""

import json

import pytest

from meshcron.text.cron.crontab import TAKEN_OVER
from tests.integration.agent.real_agent import wait_for
from tests.integration.cron.cron_machine import cron_machine

pytestmark = pytest.mark.slow

SYSTEM = "17 * * * * root cd / && run-parts --report /etc/cron.hourly\n0 3 * * * root rotate\n"
ALICE = "# Collect the samples\n0 4 * * * echo collected\n#Ansible: sync\n@daily sync\n"


@pytest.fixture
def machine():
    with cron_machine() as made:
        made.write("etc/crontab", SYSTEM)
        made.write_crontab("alice", ALICE)
        made.write_crontab("homeless", "@reboot true\n")
        made.agent.start()
        yield made


def test_all_users_are_taken_over_at_once_and_a_line_that_returns_to_cron_pauses_its_job_once(machine):
    def job():
        return json.loads(machine.api("GET", "/v1/jobs/alice-echo"))

    def statuses():
        return {run["status"] for run in json.loads(machine.meshcron("history", "alice-echo", "--json"))}

    def mails():
        return [file.read_text() for file in (machine.root / "out").glob("mail.*")]

    spool = machine.root / "spool/cron/crontabs/alice"
    machine.meshcron("notify", "add", "me", "me@example.org")
    print(machine.meshcron("import", "crontab", "--all-users", "--take-over", "--yes"))
    names = [one["name"] for one in json.loads(machine.meshcron("ls", "--json")) if not one["disabled"]]
    assert (names[:2], names[2].startswith("rotate-"), len(names)) == (["alice-echo", "homeless-true"], True, 3)
    assert (job()["description"], spool.stat().st_uid, spool.stat().st_mode & 0o777) == (
        "Collect the samples",
        4001,
        0o600,
    )
    assert ("meshcron crontab" in spool.read_text(), "\n@daily sync\n" in spool.read_text()) == (False, True)

    machine.meshcron("set", "alice-echo", "--schedule", "@every 1s")
    wait_for(lambda: "success" in statuses(), "a run")
    machine.write_crontab("alice", spool.read_text().replace(TAKEN_OVER, ""))
    wait_for(lambda: job()["health"]["needs_attention"], "the pause")
    assert machine.meshcron("run", "alice-echo", "--wait") == "collected\n"
    [mail] = wait_for(mails, "the notification")
    print(
        mail,
        machine.meshcron("status"),
        machine.meshcron("show", "alice-echo"),
        machine.meshcron("history", "alice-echo"),
        spool.read_text(),
    )
    assert ("alice-echo is paused by its crontab" in mail, "meshcron rm alice-echo" in mail) == (True, True)
    assert (statuses() <= {"success", "skipped"}, job()["error_count"]) == (True, 0)

    machine.meshcron("import", "crontab", "--user", "alice", "--take-over", "--yes")
    succeeded = job()["success_count"]
    wait_for(lambda: job()["success_count"] > succeeded, "a run after the second take-over")
    assert (job()["health"]["needs_attention"], len(mails())) == (False, 1)
    machine.meshcron("import", "crontab", "--all-users", "--give-back", "--yes")
    print(spool.read_text())
    assert (spool.read_text().endswith(ALICE), (machine.root / "etc/crontab").read_text()) == (True, SYSTEM)
