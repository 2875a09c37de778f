"""The disk of the only voter returns to a snapshot, on machines that are set up as in docs/getting-started.md."""

import re
import time
from datetime import UTC, datetime

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd.clusters import INSTALL, fingerprint, online

pytestmark = [pytest.mark.systemd, pytest.mark.named, pytest.mark.timeout(900)]

RUNS = "/root/runs"

FORGOTTEN_SECONDS = 125
"""After this long, a machine may have deleted its record of a run."""


def two_machines(machines, voter="auto"):
    """Follow the tutorial. `voter` is that setting of the second machine."""
    first, second = machines.add_with_package(), machines.add_with_package()
    first.run(INSTALL)
    second.run(f"mkdir -p /etc/meshcron && echo 'voter = \"{voter}\"' >/etc/meshcron/meshcron.toml")
    second.run(f"{INSTALL} --invite {invite(first)}")
    first.run(f"meshcron notify add me me@example.org --server {machines.mail_server.url}")
    return first, second


def invite(machine):
    return machine.run("meshcron invite").rsplit(maxsplit=1)[-1]


def add_daily_job(machine, options="--all"):
    """Add a job that is due once a day, a minute from now. Returns that time."""
    due = int(time.time()) + 60
    schedule = datetime.fromtimestamp(due, UTC).strftime("%S %M %H * * *")
    machine.run(f"meshcron add daily '{schedule}' --tz UTC {options} -- 'date >>{RUNS}'")
    return due


def take_snapshot(machine):
    """Shut the machine down for it. So its agent later returns to a start number that the others have seen."""
    time.sleep(3)  # the replica confirms the last write with a heartbeat
    machine.run("systemctl stop meshcron")
    machine.power_off()
    machine.take_snapshot()
    machine.boot()
    wait_for(lambda: machine.attempt("meshcron ls").returncode == 0, "the agent", 60)


def runs_on(machine):
    return len(machine.attempt(f"cat {RUNS}").stdout.splitlines())


def rollback_mails(machines):
    return [text for subject, text in machines.mail_server.received() if "rolled back" in subject]


def words_of(machine, command):
    done = machine.attempt(command)
    print(f"{machine.name}$ {command}\n{done.stdout}{done.stderr}")
    return " ".join((done.stdout + done.stderr).split())


def wait_until_both_are_online(first, second):
    wait_for(lambda: online(first) == online(second) == ["m1", "m2"], "both machines", 120)


def run_printed_commands(machine):
    """Run the commands that `status` prints on the machine with the newer jobs."""
    commands = re.findall(r'"((?:meshcron apply|rm) [^"]+)"', words_of(machine, "meshcron status"))
    assert len(commands) == 3
    for command in commands:
        print(f"{machine.name}$ {command}\n{machine.run(command)}")
    assert "newer-jobs" not in machine.run("meshcron status")


def test_a_daily_job_is_not_repeated_and_the_replica_takes_over(machines):
    first, second = two_machines(machines)
    first.run("meshcron add report @weekly --one -- echo old")
    first.run("meshcron token add ci --role viewer")
    due = add_daily_job(first)
    take_snapshot(first)
    first.run("meshcron add newer @weekly --on m2 -- echo newer && meshcron token rm ci")
    first.run("meshcron set report -- echo edited")
    wait_for(lambda: runs_on(first) == runs_on(second) == 1, "the daily job", 90)
    time.sleep(due + FORGOTTEN_SECONDS - time.time())

    first.roll_back()
    first.boot()
    wait_for(lambda: rollback_mails(machines), "the mail", 60)
    wait_until_both_are_online(first, second)
    time.sleep(15)
    print(machines.mail_server.received())
    [mail] = rollback_mails(machines)
    assert "m2 has taken over with the newer data" in " ".join(mail.split())
    assert (runs_on(first), runs_on(second)) == (0, 1), "the first machine's own line went with its disk"
    assert "m1, the only voter, was rolled back" in second.journal()
    assert "viewer" not in first.run("meshcron token list")
    assert "edited" in first.run("meshcron run report --wait")
    assert "newer" in first.run("meshcron run newer --wait")


def test_a_laptop_that_returns_later_keeps_the_newer_jobs_and_repeats_nothing(machines):
    first, laptop = two_machines(machines)
    laptop.run("meshcron config set sometimes_offline true && systemctl restart meshcron")
    due = add_daily_job(first, "--on m2")
    take_snapshot(first)
    first.run("meshcron add newer @weekly --on m2 -- echo newer")
    wait_for(lambda: runs_on(laptop) == 1, "the daily job", 90)
    time.sleep(due + FORGOTTEN_SECONDS - time.time())
    laptop.suspend()

    first.roll_back()
    first.boot()
    time.sleep(45)
    first.run("meshcron add meanwhile '* * * * * *' --on m1 -- true")
    time.sleep(15)
    assert not rollback_mails(machines)
    laptop.resume()
    wait_for(lambda: rollback_mails(machines), "the mail", 60)
    wait_for(lambda: laptop.attempt("meshcron recover --rejoin").returncode == 0, "the choice", 60)
    wait_until_both_are_online(first, laptop)
    time.sleep(15)
    assert runs_on(laptop) == 1
    run_printed_commands(laptop)
    assert {"newer", "meanwhile"} <= set(first.run("meshcron ls").split())


@pytest.mark.parametrize("voter", ["auto", "never"])
def test_a_standalone_job_runs_each_time_once(machines, voter):
    first, second = two_machines(machines, voter)
    command = f"'echo $MESHCRON_SCHEDULED_AT >>{RUNS}'"
    first.run(f"meshcron add local '*/5 * * * * *' --standalone --on m2 --catch-up all -- {command}")
    take_snapshot(first)
    time.sleep(30)

    first.roll_back()
    first.boot()
    wait_for(lambda: rollback_mails(machines), "the mail", 60)
    wait_until_both_are_online(first, second)
    count = runs_on(second)
    wait_for(lambda: runs_on(second) >= count + 4, "more runs", 60)
    words_of(first, "meshcron status; meshcron history local")
    times = second.run(f"cat {RUNS}").split()
    assert len(times) == len(set(times)) == runs_on(second)
    assert "success" in first.run("meshcron ls")


def test_after_a_rotated_key_the_old_voter_rejoins_with_an_invitation(machines):
    first, second = two_machines(machines)
    first.run("meshcron add older @weekly --all -- true")
    take_snapshot(first)
    old_key = fingerprint(first)
    wait_until_both_are_online(first, second)
    first.run("meshcron key rotate --yes && meshcron add newer @weekly --on m2 -- echo newer")
    wait_for(lambda: fingerprint(second) != old_key, "the new key", 60)

    first.roll_back()
    first.boot()
    wait_for(lambda: rollback_mails(machines), "the mail", 60)
    wait_for(lambda: "meshcron join -" in words_of(first, "meshcron doctor"), "the advice", 60)
    first.run(f"meshcron join {invite(second)}")
    wait_until_both_are_online(first, second)
    assert "newer" in first.run("meshcron run newer --wait")


def test_the_safe_way_of_the_manual_loses_nothing(machines):
    first, second = two_machines(machines)
    first.run("meshcron add older @weekly --all -- true")
    take_snapshot(first)
    first.run("meshcron add newer @weekly --all -- true")
    wait_for(lambda: "newer" in second.run("meshcron ls"), "the replica's copy", 60)

    first.power_off()
    second.run("systemctl stop meshcron && meshcron recover && systemctl start meshcron")
    first.roll_back()
    first.boot()
    wait_until_both_are_online(first, second)
    first.run("meshcron run newer --wait")
    assert not rollback_mails(machines)
    assert "rolled back" not in words_of(first, "meshcron status") + words_of(second, "meshcron status")
