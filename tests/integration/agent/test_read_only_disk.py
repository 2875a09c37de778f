"""An ext4 file system that becomes read-only after an error. Needs root and a loop device."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.files import REPAIR_DISK
from tests.integration.agent.disks import MIB
from tests.integration.agent.real_agent import RealAgent, meshcron, refusal, wait_for
from tests.integration.notify.loopback import Hook, Request

pytestmark = [pytest.mark.named, pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")]


class Ext4:
    """A file system in an image, mounted with errors=remount-ro as Debian mounts its root."""

    def __init__(self, directory: Path) -> None:
        self.image, self.point = directory / "image", directory / "disk"
        self.point.mkdir()
        self.image.touch()
        os.truncate(self.image, 64 * MIB)
        subprocess.run(["mkfs.ext4", "-q", self.image], check=True)

    def mount(self) -> None:
        subprocess.run(["mount", "-o", "loop,errors=remount-ro", self.image, self.point], check=True)

    def unmount(self) -> None:
        """The processes of runs outlive their agent, and keep the disk busy until they exit."""
        wait_for(lambda: subprocess.run(["umount", self.point], check=False).returncode == 0, "the disk is unmounted")

    @property
    def device(self) -> Path:
        device = subprocess.check_output(["findmnt", "-no", "SOURCE", self.point], text=True).strip()
        assert device.startswith("/dev/loop")
        return Path(device)

    def fail(self) -> None:
        """Report an error to the kernel, which then refuses all writes."""
        Path("/sys/fs/ext4", self.device.name, "trigger_fs_error").write_text("test")

    def disconnect(self) -> None:
        """Make all I/O of the device fail. The kernel notices that only when it writes."""
        os.truncate(self.image, 0)
        subprocess.run(["losetup", "--set-capacity", self.device], check=True)

    def repair(self) -> None:
        """Check a copy of the image, because the mount namespace of a parallel test may keep the failed one in use."""
        self.unmount()
        self.image = shutil.copy(self.image, self.image.with_name("repaired"))
        assert subprocess.run(["fsck.ext4", "-y", self.image], capture_output=True, check=False).returncode in {0, 1}
        self.mount()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Ext4]:
    made = Ext4(tmp_path)
    made.mount()
    yield made
    made.unmount()


@pytest.fixture
def agent(disk: Ext4, tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(disk.point / "data", "--notify-local", "127.0.0.1", log=tmp_path / "log")
    yield real
    if real.running:
        real.kill()


def respond_slowly(_: Request) -> tuple[int, dict[str, str], bytes]:
    time.sleep(1)
    return 200, {}, b""


def test_a_read_only_disk_sends_one_alert_that_advises_a_repair(disk: Ext4, agent: RealAgent) -> None:
    """The disk becomes read-only while a standalone job runs every second. The alert, the log and `doctor` all advise a
    repair. After the repair, the agent starts with its jobs."""
    with Hook(respond_slowly) as hook:
        agent.start()
        agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "on": ["machine_down"]})
        agent.add("often", schedule="* * * * * *", standalone=True)
        wait_for(lambda: agent.executions("often"), "the first run")
        disk.fail()
        wait_for(lambda: not agent.running, "the agent stops")
        assert refusal(agent.directory, *agent.flags).endswith(f"Read-only file system; {REPAIR_DISK}")
    [message] = [json.loads(one.body) for one in hook.requests]
    assert message["title"] == "The disk of one is read-only"
    assert (message["notices"][0]["occasion"], message["notices"][0]["status"]) == ("disk_full", "read_only")
    assert REPAIR_DISK in message["text"]
    assert "a notification was sent" in agent.log
    assert REPAIR_DISK in next(line for line in agent.log.splitlines() if "cannot write to disk" in line)
    assert "Traceback" not in agent.log
    assert "another directory" not in agent.log

    done = meshcron("doctor", "--json", "--data-dir", agent.directory, MESHCRON_NO_MDNS="true")
    [finding] = [one for one in json.loads(done.stdout)["findings"] if one["check"] == "disk"]
    assert (finding["message"], finding["remedy"]) == (f"the disk of {agent.directory} is read-only", REPAIR_DISK)

    disk.repair()
    agent.start()
    assert agent.jobs() == ["often"]


def test_an_agent_whose_write_is_the_first_to_fail_sends_an_alert(disk: Ext4, agent: RealAgent) -> None:
    with Hook(respond_slowly) as hook:
        agent.start()
        agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "on": ["machine_down"]})
        disk.disconnect()
        meshcron("pause", "--data-dir", agent.directory)
        wait_for(lambda: not agent.running, "the agent stops")
    assert [json.loads(one.body)["title"] for one in hook.requests] == ["The disk of one is read-only"], agent.log
