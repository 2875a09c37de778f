"""The advice of docs/migrating-timers.md gives the results that it promises."""

import re

import pytest

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.systemd import layers
from tests.systemd.clusters import INSTALL, named
from tests.systemd.home import SOON
from tests.systemd.test_recipes import statuses

pytestmark = [pytest.mark.systemd, pytest.mark.named]

PAGE = (ROOT / "docs/migrating-timers.md").read_text()
SERVICE = "/etc/systemd/system/restic.service"


def example(job):
    return re.search(rf"^meshcron add {job} .*", PAGE, re.MULTILINE)[0]


def install(machine, path, content):
    machine.run(f"install -D /dev/stdin {path}", stdin=content)


@pytest.mark.parametrize("manager", ["system", "user"])
def test_job_that_starts_a_systemd_service_gets_the_result_of_the_service(machines, manager):
    web1 = named(machines, "web1", layers.with_packages("user-bus", ("dbus-user-session",)))
    web1.run(f"useradd -m alice && {INSTALL} && meshcron config set run_as alice")
    web1.run(example("restic"))
    reload = "systemctl daemon-reload"
    if manager == "user":
        options = re.search(r"`(--user alice -- .*?)`", PAGE)[1].replace("NAME", "restic")
        web1.run(
            f"loginctl enable-linger alice && systemctl start user@$(id -u alice) && meshcron set restic {options}"
        )
        reload = "systemctl --user -M alice@ daemon-reload"
    for kind in ("simple", "oneshot"):
        for code in (0, 3):
            unit = f"[Service]\nType={kind}\nExecStart=sh -c 'sleep 1; exit {code}'\n"
            install(web1, f"/etc/systemd/{manager}/restic.service", unit)
            done = web1.attempt(f"{reload}; meshcron run restic --wait")
            assert bool(done.returncode) == bool(code), done
    assert statuses(web1, "restic").count("success") == 2


def with_converted_timer(machines, service):
    web1 = named(machines, "web1", layers.with_packages("user-bus", ("dbus-user-session",)))
    install(web1, SERVICE, service)
    install(web1, "/etc/systemd/system/restic.timer", "[Timer]\nOnCalendar=yearly\n[Install]\nWantedBy=timers.target\n")
    web1.run(f"{INSTALL} && systemctl enable --now restic.timer")
    web1.run(f"{example('restic')} && systemctl disable --now restic.timer")
    return web1


@pytest.mark.parametrize(("kind", "status"), [("simple", "success"), ("oneshot", "failed")])
def test_only_a_oneshot_service_fails_the_run_that_a_shutdown_interrupts(machines, kind, status):
    """A unit that is slow to stop makes systemd stop the service before the agent."""
    web1 = with_converted_timer(machines, f"[Service]\nType={kind}\nExecStart=sh -c '>/root/started; exec sleep 600'\n")
    web1.run("systemd-run -p After=multi-user.target -p ExecStop='sleep 3' sleep 600 && meshcron run restic")
    wait_for((web1.disk / "root/started").exists, "the run", 60)
    web1.run(f"{SOON} systemctl poweroff")
    wait_for(lambda: "is off" in machines.script("run", web1.name, "true").stderr, "the power-off", 120)
    web1.boot()
    wait_for(lambda: not web1.attempt("meshcron history restic").returncode, "the agent", 60)
    wait_for(lambda: "running" not in statuses(web1, "restic"), "the result", 60)
    assert statuses(web1, "restic") == [status]


def test_the_settings_of_a_service_have_the_documented_effects(machines):
    service = "[Service]\nType=oneshot\nExecStart=sh -c 'sleep 2; >/root/done'\n"
    web1 = with_converted_timer(machines, service)
    checks = {
        "success": "meshcron run restic --wait",
        "work": "rm /root/done",
        "timer": "systemctl is-active restic.timer",
    }
    for setting, expected in {
        "RuntimeMaxSec=100ms": ["success", "work"],
        "ExecStartPre=sleep 600\nTimeoutStartSec=100ms": [],
        "[Unit]\nConditionPathExists=/missing": ["success"],
        "[Unit]\nAssertPathExists=/missing": [],
        "[Unit]\nWants=restic.timer": ["success", "work", "timer"],
    }.items():
        install(web1, SERVICE, f"{service}{setting}\n")
        web1.run("systemctl daemon-reload && systemctl reset-failed")
        assert [name for name, check in checks.items() if not web1.attempt(check).returncode] == expected, setting


@pytest.mark.parametrize("interruption", ["shutdown", "power cut"])
def test_job_migrated_from_anacron_is_repeated_after_an_interruption(machines, interruption):
    laptop = named(machines, "laptop")
    laptop.run(INSTALL)
    install(laptop, "/usr/local/bin/tidy", "#!/bin/sh\nif mkdir /root/started; then sleep 600; fi\n")
    laptop.run(f"{example('tidy')} && meshcron run tidy")
    wait_for((laptop.disk / "root/started").exists, "the run", 60)
    if interruption == "shutdown":
        laptop.run(f"{SOON} systemctl poweroff")
        wait_for(lambda: "is off" in machines.script("run", laptop.name, "true").stderr, "the power-off", 120)
    else:
        laptop.power_off()
    laptop.boot()
    wait_for(lambda: not laptop.attempt("meshcron history tidy").returncode, "the agent", 60)
    wait_for(lambda: "success" in statuses(laptop, "tidy"), "the second attempt", 120)
    assert len(statuses(laptop, "tidy")) == 2
