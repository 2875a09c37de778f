"""A cluster in unprivileged LXC containers, the kind that Proxmox and Incus create by default."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import lxc
from tests.systemd.clusters import INSTALL

pytestmark = [pytest.mark.systemd, pytest.mark.named]

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


@pytest.fixture
def containers(machines):
    """A fresh container, and two in which pip has installed meshcron."""
    if not Path("/dev/fuse").exists():
        pytest.skip("needs /dev/fuse")
    try:
        yield [lxc.add(machines), *(lxc.add(machines, *machines.package_layers) for _ in range(2))]
    finally:
        for container in machines.all:
            print(f"---- journal of {container.name}\n{container.journal()[-8000:]}")
            container.power_off()


def check_confinement(container):
    """Root is an ordinary user of the host, seccomp filters its system calls, and lxcfs provides the uptime."""
    assert container.run("cat /proc/self/uid_map").split() == ["0", "100000", "65536"]
    assert container.run("grep Seccomp: /proc/1/status").split() == ["Seccomp:", "2"]
    assert container.run("findmnt -no FSTYPE /proc/uptime") == "fuse.lxcfs\n"


def install_cluster(first, *others):
    first.run("/src/scripts/install", timeout=600)
    code = first.run("meshcron invite --uses 2").split()[-1]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda container: container.run(f"{INSTALL} --invite {code}"), others))
    wait_for(lambda: first.json("meshcron status --json")["mesh"]["voters"] == 3, "three voters", 120)


def check_job_of_another_user(containers):
    for container in containers:
        container.run("useradd -m -G users anna && meshcron config set run_as anna")
    containers[0].run("meshcron add ids '@every 2s' --all --user anna -- 'id >~/ids.new && mv ~/ids.new ~/ids'")
    for container in containers:
        ids = wait_for(lambda container=container: container.attempt("cat ~anna/ids").stdout, "anna's job", 120)
        assert ids == "uid=1000(anna) gid=1000(anna) groups=1000(anna),100(users)\n"
        assert container.run("stat -c %U ~anna/ids") == "anna\n"
    containers[0].run("meshcron rm ids")


def finished_runs(container, job):
    """The job's runs in the order of their start, or none while the container is down or a run is active."""
    done = container.attempt(f"meshcron history {job} --json")
    runs = json.loads(done.stdout) if done.returncode == 0 else []
    if any(run["status"] in {"waiting", "armed", "running"} for run in runs):
        return []
    return sorted(runs, key=lambda run: run["started_at"] or "")


def check_rolling_reboot(containers):
    """Each container reboots once, after the previous one has returned. Only that starts the `@reboot` job, and a
    restart of the agent does not."""
    first = containers[0]
    first.run(f"meshcron add booted @reboot --all -- '{BOOT_ID} >>/root/boots'")
    first.run("meshcron add restart @manually --all --max-parallel 1 --reboots -- reboot")
    old_boot_ids = [container.run(BOOT_ID) for container in containers]
    first.run("systemctl restart meshcron && meshcron run restart")

    def wait_for_three_runs(job):
        return wait_for(lambda: len(runs := finished_runs(first, job)) >= 3 and runs, f"the runs of {job}", 600)

    reboots = wait_for_three_runs("restart")
    for runs in reboots, wait_for_three_runs("booted"):
        results = sorted((run["node_name"], run["status"]) for run in runs)
        assert results == [("m1", "success"), ("m2", "success"), ("m3", "success")]
    for earlier, later in pairwise(reboots):
        assert datetime.fromisoformat(earlier["finished_at"]) <= datetime.fromisoformat(later["started_at"])
    for container, old_boot_id in zip(containers, old_boot_ids, strict=True):
        assert container.run("cat /root/boots") == container.run(BOOT_ID) != old_boot_id


def test_containers_form_a_cluster_run_jobs_of_another_user_and_reboot_in_turn(containers):
    for container in containers:
        check_confinement(container)
    install_cluster(*containers)
    check_job_of_another_user(containers)
    check_rolling_reboot(containers)
