"""A typical home cluster with default settings, whose machines sleep, disconnect, and boot with a wrong clock."""

import re
import select
import time

import pytest

from tests.checker import SECOND_US, now_us
from tests.systemd.clusters import online
from tests.systemd.home import AFTER_PARENT, AT, DAILY, HOURLY, Home, due_in, every, wait_until
from tests.systemd.home_comparison import Comparison
from tests.systemd.home_reader import Reader, blocks

pytestmark = [pytest.mark.systemd, pytest.mark.named]

RESTIC = "--secret RESTIC_PASSWORD"
DUMP = "pg_dumpall | gzip > /srv/backup.gz"
ETC_BACKUP = "tar -czf /var/backups/etc-$(date +%F).tar.gz /etc/hostname"
PATCH = "apt-get -y upgrade && reboot"
SNAPSHOT = 'restic backup /home/work && date -d "$MESHCRON_SCHEDULED_AT" "+saved %s"'
LONG_BACKUP = "until rm /run/finish 2>/dev/null; do sleep 0.2; done"
"""A backup that lasts until the test ends it."""

IDLE_AFTER_S = 5

DOWN_AFTER_S = 20

NO_WARNING_S = 12
"""How long the Overview must show no warning. It exceeds the interval of `etc-backup`, so that one of its runs waits
for the sleeping machines."""

LAPTOP_OFFLINE_S = 180
"""How long the laptop is cut off."""

POWER_CUT_S = 15
"""The duration of the power cut. It must exceed 10 s for runs to be missed, because a run up to 10 s late still starts.
"""


@pytest.fixture
def home(machines):
    with Home(machines) as made:
        yield made


def test_home_guide_commands_set_up_working_backups_and_alerts(machines):
    """The commands of docs/home.md run as written. The backups can be restored, and a missing disk sends an ntfy alert
    and a failure ping to Healthchecks."""
    reader = Reader(machines, "server", "nas", "laptop")
    server, nas, laptop = reader.machines.values()
    server.run("mkdir /srv/data && echo photos >/srv/data/file")
    laptop.run("mkdir /home/alice && echo thesis >/home/alice/file")
    *setup, wake_up, share = blocks("docs/home.md", "bash")

    assert "/home/alice/file" in [reader.paste(block) for block in setup][-2]
    server.run("echo more >>/srv/data/file")
    with reader.sleeping_nas():
        assert re.findall(r"(?m)^(?:warning|problem) +(\w+)", reader.paste(wake_up)) == ["backup"]
    reader.wait_until_suspended()
    wait_until(reader.pings, "the ping")
    assert (reader.pings(), len(reader.messages())) == ([""], 1)  # only the test message

    laptop.run("echo written on the road >>/home/alice/file")
    laptop.set_link("down")
    wait_until(lambda: online(server) == ["server"], "the laptop is away")
    server.run(f"meshcron set laptop-backup --tz UTC --schedule '{due_in(15, DAILY).text}'")
    wait_until(lambda: reader.statuses("laptop-backup") == ["waiting", "success"], "the backup is due")
    with reader.sleeping_nas():
        laptop.set_link("up")
    server.run("meshcron wake nas")  # keeps it on
    wait_until(lambda: reader.statuses("laptop-backup") == ["success", "success"], "the laptop catches up")
    assert len(reader.messages()) == 1

    laptop.run("mv /home/alice /home/unmounted")
    assert server.attempt("meshcron run laptop-backup --wait").returncode
    wait_until(lambda: "/home/alice does not exist" in reader.messages()[-1], "the laptop's alert")
    assert reader.restore("server", "/srv/data/file") == "photos\nmore\n"
    assert reader.restore("laptop", "/home/alice/file") == "thesis\nwritten on the road\n"

    link = re.search(r"https://\S+", reader.paste(share))[0]
    assert "/home/alice does not exist" in reader.open_on_phone(link)

    nas.run("mv /srv/restic /srv/unmounted")
    assert server.attempt("meshcron run backup --wait").returncode
    wait_until(lambda: "Is there a repository" in reader.messages()[-1], "the server's alert")
    assert f"{link.partition('/ui/')[0]}/ui/runs/" in reader.messages()[-1]
    wait_until(lambda: reader.pings() == ["", "/fail"], "the check is down")


def test_home_cluster_runs_jobs_through_sleep_reboots_and_a_power_cut(home):
    """The server keeps working while a NAS, a laptop and a Pi go offline and return. It reports a missed backup and an
    interrupted job.

    The laptop runs its standalone snapshots even while it is offline, and all of them reach the history.
    """
    home.boot_new("server", "nas", "laptop", "pi")
    home.remove_hardware_clock("pi")
    home.install(sometimes_offline=("nas", "laptop"))

    evening(home)
    night(home)
    morning(home)
    power_cut(home)

    comparison = Comparison(home)
    assert not (faults := comparison.faults()), "\n".join(faults)
    snapshots = comparison.outputs("snapshot")
    assert snapshots == {due_us: f"saved {due_us // SECOND_US}\n" for due_us in snapshots}
    assert comparison.alerts() == [
        ("clock", "", "pi"),  # after the reboot
        ("clock", "", "pi"),  # after the power cut
        ("failure", "repository-check", "server"),
        ("missed", "documents", "laptop"),
    ]
    assert home.needs_attention() == {"repository-check", "documents"}
    assert home.members(voter=True) == {"server"}


def evening(home):
    """Jobs run on all machines. Then the NAS is shut down, and the laptop disconnects."""
    home.add("etc-backup", every(10), ETC_BACKUP)
    home.add("dump", every(2), DUMP, on="server")
    home.wait_for_next_runs("etc-backup", now_us())
    wait_until(lambda: home.members(voter=True) == {"server"}, "only the server votes")
    rolling_update(home)
    home.shut_down("nas")

    home.add("snapshot", every(5), SNAPSHOT, on="laptop", options=f"{RESTIC} --standalone")
    options = f"{RESTIC} --start-deadline 30s"
    home.add("documents", due_in(40, DAILY), "restic backup /home/documents", on="laptop", options=options)
    home.meshcron("run documents --wait")
    home.wait_for_next_runs("snapshot", now_us())
    assert home.needs_attention() == set()
    home.leave("laptop")
    check_no_warning_while_asleep(home)


def check_no_warning_while_asleep(home):
    """While the NAS and the laptop sleep, runs wait for them and no snapshot is reported. The Overview shows no
    warning."""
    wait_until(lambda: home.members(statusText="alive") == {"server", "pi"}, "the laptop is offline")
    home.wait_for_next_runs("dump", now_us())
    for _ in range(NO_WARNING_S):
        assert home.overview() == ("Nothing needs attention.", [])
        time.sleep(1)
    assert home.machines_headline() == "Healthy: 2 of 4 machines online, 2 asleep."
    assert home.api("/v1/jobs/etc-backup")["health"]["note"] == "waiting for laptop and nas to wake up"


def rolling_update(home):
    """The NAS and the Pi need a reboot, and reboot one after the other. The Pi returns with its clock in the past."""
    home.require_reboot("nas", "pi")
    home.machines["server"].run("touch /run/same-boot")
    home.machines["laptop"].run("touch /run/same-boot")
    options = "--max-parallel 1 --reboots --only-if 'test -f /run/reboot-required' --otherwise skip"
    home.add("patch", due_in(10, DAILY), "reboot", options=options, starts_on=("nas", "pi"))
    home.wait_for_reboot("nas", "patch")
    home.wait_for_reboot("pi", "patch")
    results = {"laptop": "skipped", "nas": "success", "pi": "success", "server": "skipped"}
    wait_until(lambda: {one["node_name"]: one["status"] for one in home.history("patch")} == results, "the rollout")
    home.machines["server"].run("test -e /run/same-boot")
    home.machines["laptop"].run("test -e /run/same-boot")
    home.correct_clock("pi")


def night(home):
    """The laptop misses a backup and reboots without a network. The server wakes the NAS for another backup."""
    options = f"{RESTIC} --only-if on_ac_power --start-deadline 12h"
    home.add("laptop-backup", due_in(60, DAILY), "restic backup /home", on="laptop", needs="nas", options=options)
    options = f"{RESTIC} --parent laptop-backup --on-parent --lock restic"
    home.add("laptop-forget", AFTER_PARENT, "restic forget --prune", options=options, starts_on=("laptop",))
    home.add("laptop-list", AFTER_PARENT, "restic snapshots", options=options, starts_on=("laptop",))
    home.add(
        "nas-backup", due_in(60, DAILY), "restic backup /srv", on="server", needs="nas", options=f"{RESTIC} --wake"
    )

    home.wait_for_next_runs("snapshot", now_us())
    home.reboot("laptop")
    home.wait_for_statuses("documents", "success", "skipped")
    wait_until(lambda: home.needs_attention() == {"documents"}, "the Overview shows the missed backup")
    wait_until(lambda: any(one["job"] == "documents" for one in home.notices()), "the alert for the missed backup")

    home.power_on_when_woken("nas")
    home.wait_for_statuses("nas-backup", "success")


def morning(home):
    """The laptop returns while the NAS is still on, and catches up its backup. The backup's two child jobs then run."""
    home.stay_away("laptop", LAPTOP_OFFLINE_S)
    assert home.statuses("laptop-backup") == ["waiting"]
    home.come_back("laptop")
    for name in ("laptop-backup", "laptop-forget", "laptop-list"):
        home.wait_for_statuses(name, "success")


def power_cut(home):
    """The power fails during a long job. Only the server and the Pi start by themselves afterwards."""
    home.add("repository-check", due_in(15, DAILY), "restic check", on="server", options=RESTIC)
    home.wait_for_next_runs("repository-check", 0)
    home.cut_power()
    time.sleep(POWER_CUT_S)
    home.power_on("server", "pi")
    home.correct_clock("pi")
    home.wait_for_next_runs("dump", now_us())
    home.power_on("nas", "laptop")
    home.wait_for_statuses("repository-check", "lost")


def test_nas_stays_on_while_backups_of_other_machines_need_it(home):
    """The NAS neither reboots nor powers off during a backup. It is woken once for two backups, and powers off after
    both have ended."""
    home.boot_new("server", "nas", "laptop")
    home.install(sometimes_offline=("laptop",))
    settings = f"when_idle='date +%s%6N >>/root/idle; poweroff' idle_after={IDLE_AFTER_S}s"
    home.machines["nas"].run(f"meshcron config set {settings} && systemctl restart meshcron")
    home.add("dump", every(5), DUMP, on="server")
    wait_until(lambda: home.members(voter=True) == {"server"}, "only the server votes")

    reboot_during_a_backup(home)
    two_backups_at_night(home)

    comparison = Comparison(home)
    assert not (faults := comparison.faults()), "\n".join(faults)
    assert comparison.alerts() == []


def reboot_during_a_backup(home):
    """The rolling reboot of the NAS waits for the laptop's backup, and the history gives that as the reason."""
    home.add("photos", due_in(10, DAILY), LONG_BACKUP, on="laptop", needs="nas")
    home.wait_for_statuses("photos", "running")
    home.require_reboot("nas")
    options = "--max-parallel 1 --reboots --only-if 'test -f /run/reboot-required' --otherwise skip"
    home.add("patch", due_in(10, DAILY), "reboot", options=options, starts_on=("nas",))
    waiting = ("nas", "waiting for photos on laptop")
    wait_until(lambda: waiting in [(one["node_name"], one["reason"]) for one in home.history("patch")], "the wait")
    time.sleep(IDLE_AFTER_S)
    home.machines["nas"].run("test -e /run/reboot-required")
    home.machines["laptop"].run("touch /run/finish")
    home.wait_for_reboot("nas", "patch")
    home.wait_for_statuses("photos", "success")
    wait_until(lambda: sorted(home.statuses("patch")) == ["skipped", "skipped", "success"], "the rollout")


def two_backups_at_night(home):
    """The server's backup ends at once, and the laptop's continues across a restart of the leader. Only then does the
    NAS power off."""
    nas = home.machines["nas"]
    home.shut_down("nas")
    schedule = due_in(150, DAILY)
    home.add("nas-backup", schedule, "restic backup /srv", on="server", needs="nas", options=f"{RESTIC} --wake")
    home.add("laptop-backup", schedule, LONG_BACKUP, on="laptop", needs="nas", options="--wake")
    home.power_on_when_woken("nas")
    with home.listen_for_packets() as card:
        home.wait_for_statuses("nas-backup", "success")
        home.wait_for_statuses("laptop-backup", "running")
        time.sleep(2 * IDLE_AFTER_S)
        home.restart_agent("server")
        time.sleep(3 * IDLE_AFTER_S)
        nas.run("test ! -e /root/idle")

        finished_us = now_us()
        home.machines["laptop"].run("touch /run/finish")
        home.wait_for_statuses("laptop-backup", "success")
        wait_until(lambda: "nas" not in home.members(statusText="alive"), "the NAS has powered off")
        assert select.select([card], [], [], 0)[0] == []
    [idle_us] = map(int, (nas.disk / "root/idle").read_text().split())
    assert idle_us - finished_us >= IDLE_AFTER_S * SECOND_US


def test_remaining_machines_send_one_alert_when_the_only_voter_loses_power(home):
    """The server, which is the only voter, loses power. The NAS and the laptop can still reach each other, so only one
    of them sends an alert. On both, `meshcron status` reports the outage."""
    home.boot_new("server", "nas", "laptop")
    home.install(sometimes_offline=("nas", "laptop"))
    sleepers = [home.machines["nas"], home.machines["laptop"]]
    for machine in sleepers:
        machine.run(f"meshcron config set down_after {DOWN_AFTER_S}s && systemctl restart meshcron")
    wait_until(lambda: home.members(voter=True) == {"server"}, "only the server votes")
    for machine in sleepers:
        wait_until(lambda one=machine: one.attempt("meshcron notify ls | grep -w me").returncode == 0, "the receiver")

    home.machines["server"].power_off()
    wait_until(home.notices, "the alert")
    time.sleep(2 * DOWN_AFTER_S)  # the other machine's turn to send passes
    assert [(one["occasion"], one["offline"]) for one in home.notices()] == [("no_quorum", ["server"])]
    for machine in sleepers:
        status = machine.attempt("meshcron status 2>&1").stdout
        assert "no contact with server" in status
        assert "normal" not in status

    home.machines["server"].boot()
    wait_until(lambda: len(home.notices()) > 1, "the end of the outage")
    assert [(one["occasion"], one["agent"]) for one in home.notices()[1:]] == [("machine_up", "server")]


def test_a_machine_that_boots_with_its_clock_in_the_past_runs_each_job_once(home):
    """A Raspberry Pi without a hardware clock reboots with a time three days in the past. Later its clock is corrected.
    Jobs that are due before, during and after the reboot each run exactly once."""
    home.boot_new("pi")
    home.remove_hardware_clock("pi")
    home.install()

    home.add("dump", every(2), DUMP)
    before = {"daily": (DAILY, ""), "hourly": (HOURLY, ""), "once": (AT, "")}
    before["every-day"] = (DAILY, "--catch-up all --start-deadline 7d")
    for name, (template, options) in before.items():
        home.add(name, due_in(15, template), "restic backup /srv", options=f"{RESTIC} {options}")
    home.require_reboot("pi")
    home.add("patch", due_in(20, DAILY), PATCH, options="--reboots")
    home.add("during", due_in(27, DAILY), ETC_BACKUP)
    home.add("after", due_in(45, DAILY), ETC_BACKUP)

    home.wait_for_reboot("pi", "patch")
    home.correct_clock("pi")
    home.wait_for_next_runs("after", 0)

    comparison = Comparison(home)
    assert not (faults := comparison.faults()), "\n".join(faults)
    once = [name for name in home.jobs if name != "dump"]
    assert {name: home.statuses(name) for name in once} == {name: ["success"] for name in once}
    assert comparison.alerts() == [("clock", "", "")] * 2  # the step back, and the correction
    assert home.needs_attention() == set()
