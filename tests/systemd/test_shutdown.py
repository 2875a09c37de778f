"""What happens to a running job when its machine shuts down, and when only its agent stops."""

import json
import re
import shlex

import pytest

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.released.releases import R_47544F77
from tests.systemd import http_jobs, layers
from tests.systemd.clusters import INSTALL, online

pytestmark = [pytest.mark.systemd, pytest.mark.named]

BACKUP = """#!/bin/sh
trap 'sleep 2; cat /srv/disk/state >>~/log; exit 0' TERM
echo started >~/log
until test -e ~/done; do sleep 0.2; done
"""
"""A job whose TERM handler takes 2 s, reads from a mounted file system, and exits with 0."""

RESTARTED = ("failed", "the machine restarted")

RECIPE = re.search(r"(?s)meshcron up --print-unit.*?--now meshcron", (ROOT / "docs/recipes.md").read_text())[0]


class Service:
    """A machine on which the system service or a user service runs the job `backup`."""

    def __init__(self, machines, manager, server=None):
        """With `server`, the machine is a laptop in that machine's cluster, and the job has a lock."""
        self.machine = machine = machines.add(
            *machines.package_layers, layers.with_packages("user-bus", ("dbus-user-session",))
        )
        machine.run("install /dev/stdin /usr/local/bin/backup", stdin=BACKUP)
        machine.run("echo 'tmpfs /srv/disk tmpfs mode=755' >/etc/fstab && mkdir /srv/disk && systemctl daemon-reload")
        machine.run("systemctl start /srv/disk && echo mounted >/srv/disk/state")
        if manager == "system":
            self.user, self.log = "root", machine.disk / "root/log"
            machine.run(f"{INSTALL} --no-start" if server else INSTALL)
        else:
            self.user, self.log = "alice", machine.disk / "home/alice/log"
            machine.run("useradd -m alice && ln -s /opt/meshcron/bin/meshcron /usr/local/bin")
            machine.run("loginctl enable-linger alice && systemctl start user@1000")
            self.run(f"mkdir -p ~/.config/systemd/user\n{RECIPE.replace('--now ', '') if server else RECIPE}")
        self.systemctl = f"systemctl --{manager}"
        if server:
            self._join(server)
        else:
            self.run("meshcron add backup @manually -- backup && meshcron run backup")
        wait_for(self.log.exists, "the run", 60)

    def _join(self, server):
        key = server.run("meshcron key show --secret")
        self.machine.run("install -D -m 600 /dev/stdin /etc/meshcron/cluster.key", stdin=key)
        self.machine.run(f"chown -R {self.user} /etc/meshcron")
        self.run(f"meshcron config set sometimes_offline true && {self.systemctl} start meshcron")
        wait_for(lambda: len(online(server)) == 2, "the laptop", 60)
        server.run(f"meshcron add other @manually --on {server.name} --lock nas -- true")
        server.run(f"meshcron add backup @manually --on {self.machine.name} --lock nas -- backup")
        server.run("meshcron run backup")

    def attempt(self, script):
        become = f"setpriv --reuid {self.user} --regid {self.user} --init-groups --reset-env"
        runtime = "XDG_RUNTIME_DIR=/run/user/1000" * (self.user != "root")
        return self.machine.attempt(f"cd /; {become} env {runtime} bash -ec {shlex.quote(script)}")

    def run(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, done

    def shut_down(self):
        self.machine.attempt("systemctl poweroff")
        wait_for(lambda: "is off" in self.machine.attempt("true").stderr, "the power-off", 120)

    def result(self, job="backup"):
        """The status and the reason of the run, once it has ended."""

        def ended():
            runs = json.loads(self.attempt(f"meshcron history {job} --json").stdout or "[]")
            return [(run["status"], run["reason"]) for run in runs if run["status"] != "running"]

        return wait_for(ended, "the result", 60)


@pytest.fixture(params=["system", "user"])
def service(request, machines):
    return Service(machines, request.param)


def test_a_shutdown_ends_a_job_before_the_file_systems_are_unmounted(service):
    """When the machine shuts down, a running job gets TERM once, and has time to clean up. The run does not count as a
    success, although the job exits with code 0."""
    service.shut_down()
    assert service.log.read_text() == "started\nmounted\n"
    service.machine.boot()
    assert service.result() == [RESTARTED]


def test_an_http_request_outlives_a_restart_of_the_service(service):
    http_jobs.check_restart(service.machine, service, f"{service.systemctl} restart meshcron")


def test_a_shutdown_interrupts_an_http_request_and_is_not_delayed_by_the_sender(service):
    http_jobs.hold_request(service.machine, service)
    service.shut_down()
    service.machine.boot()
    assert service.result("held") == [RESTARTED]
    journal = service.machine.run("journalctl --no-pager | grep -F meshcron.service; true")
    assert ("timed out" in journal, "Stopped meshcron.service" in journal) == (False, True), journal


@pytest.fixture
def server(machines):
    machine = machines.add_with_package()
    machine.run(INSTALL)
    return machine


def runs(server, job):
    return [(run["status"], run["reason"]) for run in server.json(f"meshcron history {job} --json")]


def start_again(laptop, server, script):
    """End the run of `backup`, and start one of this script."""
    laptop.run("touch ~/done")
    wait_for(lambda: runs(server, "backup") == [("success", "")], "the first run", 60)
    laptop.run("rm ~/done ~/log")
    laptop.machine.run("install /dev/stdin /usr/local/bin/backup", stdin=script)
    server.run("meshcron run backup")
    wait_for(laptop.log.exists, "the run", 60)


@pytest.mark.parametrize("manager", ["system", "user"])
def test_a_laptop_that_shuts_down_reports_its_run_and_releases_the_lock(machines, server, manager):
    """The agent is restarted first, so it has adopted the run. The job gets TERM once, and exits with 0."""
    laptop = Service(machines, manager, server)
    laptop.run(f"{laptop.systemctl} restart meshcron")
    wait_for(lambda: len(online(server)) == 2, "the laptop", 60)
    server.run("meshcron run other")
    assert runs(server, "backup") == [("running", "")]
    laptop.shut_down()
    assert (laptop.log.read_text(), runs(server, "backup")) == ("started\nmounted\n", [RESTARTED])
    wait_for(lambda: runs(server, "other") == [("success", "")], "the server's run", 60)


def test_a_run_whose_child_outlasts_the_shutdown_keeps_its_lock(machines, server):
    """The job's shell dies of TERM, and its child keeps working. The unit sends no second TERM after its timeout."""
    laptop = Service(machines, "system", server)
    child = 'trap "systemctl is-active meshcron >>~/log" TERM; echo started >~/log; while :; do sleep 0.2; done'
    start_again(laptop, server, f"#!/bin/sh\nsh -c '{child}' &\nwait\n")
    server.run("meshcron run other")
    laptop.shut_down()
    assert laptop.log.read_text().count("deactivating") == 1
    assert (runs(server, "backup")[0][0], runs(server, "other")[0][0]) == ("running", "waiting")
    laptop.machine.boot()
    wait_for(lambda: runs(server, "other") == [("success", "")], "the server's run", 60)
    assert runs(server, "backup")[0] == RESTARTED


def test_the_jobs_of_a_hung_agent_get_term_at_a_shutdown(machines):
    service = Service(machines, "system")
    service.run("kill -STOP $(systemctl show --value -p MainPID meshcron)")
    service.machine.attempt("systemctl poweroff")
    wait_for(lambda: service.log.read_text() == "started\nmounted\n", "the job's TERM handler", 15)
    service.shut_down()
    service.machine.boot()
    assert (service.log.read_text(), service.result()) == ("started\nmounted\n", [RESTARTED])


@pytest.mark.parametrize("lacking", ["unit", "agent"])
def test_without_the_signal_of_a_shutdown_the_run_fails_after_the_boot(machines, server, lacking):
    """The unit of 0.3.0 does not send it. An agent that is starting has no handler yet; the test removes that."""
    laptop = Service(machines, "system", server)
    if lacking == "unit":
        laptop.machine.run("cat >/etc/systemd/system/meshcron.service", stdin=R_47544F77.unit)
    else:
        laptop.run(f"sed -i '/listen_for_machine/d' /{layers.SITE_PACKAGES}/meshcron/daemon/main.py")
    laptop.run("systemctl daemon-reload && systemctl restart meshcron")
    laptop.shut_down()
    assert (laptop.log.read_text(), runs(server, "backup")[0][0]) == ("started\nmounted\n", "running")
    laptop.machine.boot()
    wait_for(lambda: runs(server, "backup") == [RESTARTED], "the result", 60)


def test_systemd_drop_in_keeps_a_nofail_disk_mounted_at_shutdown_until_jobs_have_ended(machines):
    """At shutdown, systemd may unmount a disk with the `nofail` option while services still run. A drop-in file that
    adds `After=` to meshcron's unit prevents that."""
    service = Service(machines, "system")
    drop_in = "/etc/systemd/system/meshcron.service.d/disk.conf"
    service.machine.run(f"install -D -m 644 /dev/stdin {drop_in}", stdin="[Unit]\nAfter=srv-disk.mount\n")
    service.run("sed -i s/mode=755/nofail/ /etc/fstab && systemctl daemon-reload")
    service.shut_down()
    assert service.log.read_text() == "started\nmounted\n"


def test_running_job_survives_a_restart_a_stop_and_a_crash_of_the_agent(service):
    systemctl = service.systemctl
    service.run(f"{systemctl} restart meshcron; {systemctl} stop meshcron; {systemctl} start meshcron")
    service.run(f"kill -9 $({systemctl} show --value -p MainPID meshcron); sleep 1; {systemctl} start meshcron")
    service.run("touch ~/done")
    assert (service.result(), service.log.read_text()) == ([("success", "")], "started\n")


def test_a_reboot_job_runs_until_each_shutdown_and_never_fails(machines):
    """The machine is shut down, and later loses power. Each boot starts the job again, although it forbids overlap."""
    service = Service(machines, "system")
    service.run("meshcron set backup --schedule @reboot --concurrency forbid --retries 2")

    def history():
        runs = json.loads(service.attempt("meshcron history backup --json").stdout or "[]")
        return sorted((run["status"], run["reason"]) for run in runs)

    for boots, go_down in enumerate((service.shut_down, service.machine.power_off), 1):
        go_down()
        service.machine.boot()
        expected = [("killed", "the machine restarted")] * boots + [("running", "")]
        wait_for(lambda expected=expected: history() == expected, "the run of the boot", 60)
    waiting = service.attempt("meshcron pause --on $(hostname) --wait --for 2s")
    assert (waiting.returncode, "meshcron set backup --overdue-after never" in waiting.stderr) == (1, True), waiting
    service.run("meshcron set backup --overdue-after never && meshcron pause --on $(hostname) --wait --for 1m")
    health = json.loads(service.attempt("meshcron show backup --json").stdout)["health"]
    assert (health["status"], health["needs_attention"]) == ("running", False)
