"""The lab of docs/lab.md on real agents whose clocks the test moves, with stand-ins for the installation, imaging, apt,
the shutdown and ntfy."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from pathlib import Path

from meshcron.runtime.processes.host.boot import BOOT_ID
from tests import shared_clock
from tests.integration.agent.real_agent import environment, wait_for
from tests.integration.notify.loopback import Hook
from tests.netns.home import BERLIN, CHECK_SECONDS, within
from tests.netns.machines import Lan, Machine
from tests.shared_clock import SharedClock
from tests.systemd.home_reader import blocks

PCS = 18

WAIT_SECONDS = 300.0

POLL_SECONDS = 0.5
"""Frequent polls would take processor time from the agents."""

APT_GET = """#!/bin/sh
cd "$(dirname "$0")/disks/$MESHCRON_AGENT" || exit
if [ -e broken ]; then echo 'E: Write error (28: No space left on device)' >&2; exit 100; fi
if [ "$1" = install ]; then echo "$3" >>packages; fi
"""

SHUTDOWN = """#!/bin/sh
echo "$MESHCRON_AGENT" >>"$(dirname "$0")/shutdowns"
"""

WITH_BOOT_ID = ("unshare", "--mount", "sh", "-c", f'mount --bind "$0" {BOOT_ID} && exec "$@"')
"""The prefix of a command that takes its boot ID from a file, which is the next argument."""

SHIFTED_CLI = """
import sys, time
offset_ns, real_ns = int(sys.argv.pop(1)) * 10**9, time.time_ns
time.time_ns = lambda: real_ns() + offset_ns
from meshcron import cli
cli.main()
"""
"""The command line with the agents' wall clock, by which it resolves `@at 18:00`. The offset is its first argument."""


class Lab:
    """The machines `server` and `pc01` to `pc18`, after steps 1 and 2 of the guide. All are off."""

    def __init__(self, directory: Path, lan: Lan, cleanup: ExitStack) -> None:
        self._directory, self._lan = directory, lan
        self.clock = SharedClock(directory / "clock")
        self._day_zero = datetime.now(BERLIN).date() + timedelta(days=1)
        lan.network.add("image", "10.77.0.200")
        self._guide = "".join(blocks("docs/lab.md", "bash")).replace("\\\n", "")
        key = directory / "cluster.key"
        self._replace("/etc/meshcron/cluster.key", str(key))
        for name, script in (("apt-get", APT_GET), ("shutdown", SHUTDOWN)):
            (directory / name).write_text(script)
            (directory / name).chmod(0o755)
            self._replace(f"{name} ", f"{directory / name} ")
        (directory / "image.toml").touch()
        for start in ("key new", "config set voter", "config set forget_after"):
            self._run("image", self.command(start))
        self.server = lan.add("server", "10.77.0.100", key.read_text().strip())
        self.pcs = [lan.add(f"pc{at:02}", f"10.77.0.{at}", key.read_text().strip()) for at in range(1, PCS + 1)]
        self.reimage(self.pcs)
        (directory / "server.toml").write_text('notify_local = ["127.0.0.1"]\n')
        self._hook = cleanup.enter_context(within(lan.network.namespace("server"), Hook))
        self._replace("https://ntfy.sh/TOPIC", f"{self._hook.url}/topic --format ntfy")

    # The guide

    def _replace(self, real: str, stand_in: str) -> None:
        assert real in self._guide
        self._guide = self._guide.replace(real, stand_in)

    def command(self, part: str) -> str:
        """The guide's only meshcron command that contains this text."""
        [line] = [one for one in self._guide.splitlines() if one.startswith("meshcron ") and part in one]
        return line

    def run(self, command: str) -> str:
        """Run a meshcron command on the server, and return its output."""
        return self._run("server", command)

    def _run(self, machine: str, command: str) -> str:
        offset = f"{self.clock.now() - time.time():+.0f}"
        inside = [*self._lan.network.inside(machine), sys.executable, "-c", SHIFTED_CLI, offset]
        place = self._directory / machine
        variables = environment(MESHCRON_DATA_DIR=str(place), MESHCRON_CONFIG=f"{place}.toml")
        args = [*inside, *shlex.split(command, comments=True)[1:]]
        done = subprocess.run(args, env=variables, capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)
        assert done.returncode == 0, done
        return done.stdout

    # Machines

    def disk(self, pc: Machine) -> Path:
        return self._directory / "disks" / pc.name

    def reimage(self, pcs: Sequence[Machine]) -> None:
        for pc in pcs:
            assert not pc.running
            for directory in (pc.directory, self.disk(pc)):
                shutil.rmtree(directory, ignore_errors=True)
            self.disk(pc).mkdir(parents=True)
            (self.disk(pc) / "packages").touch()
            shutil.copy(self._directory / "image.toml", self._directory / f"{pc.name}.toml")

    def power_on(self, machines: Sequence[Machine]) -> None:
        for one in machines:
            (boot_id := self._directory / f"{one.name}.boot").write_text(f"{uuid.uuid4()}\n")
            self._lan.network.set_cable(one.name, "up")
            before = (*WITH_BOOT_ID, str(boot_id), "env", f"{shared_clock.VARIABLE}={self.clock.file}")
            one.launch("--config", str(self._directory / f"{one.name}.toml"), before=before)
        self.wait(lambda: all((one.directory / "agent.json").exists() for one in machines), "the agents start")

    def cut_power(self, machines: Sequence[Machine]) -> None:
        """The links go down first, so that no other machine sees a connection close."""
        for one in machines:
            self._lan.network.set_cable(one.name, "down")
        for one in machines:
            one.kill()

    def shut_down(self, machines: Sequence[Machine]) -> None:
        for one in machines:
            one.stop()
        self.cut_power(machines)

    # Time

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def check() -> object:
            time.sleep(POLL_SECONDS)
            return condition()

        wait_for(check, f"{what}, at {datetime.fromtimestamp(self.clock.now(), BERLIN)}", WAIT_SECONDS)

    def go_to(self, day: int, time_of_day: str) -> None:
        """Jump, and wait until the receiver has what became due. Day 1 is the day after tomorrow, in Berlin."""
        moment = datetime.fromisoformat(f"{self._day_zero + timedelta(days=day)} {time_of_day}")
        self.clock.set_powered_off(one.name for one in self._lan.machines if not one.running)
        self.clock.jump_to(moment.replace(tzinfo=BERLIN).timestamp())
        if self.server.running:
            time.sleep(CHECK_SECONDS)
            self.wait(lambda: not any(one["waiting"] for one in self.server.ask("GET", "/v1/notify").json), "alerts")

    # Observations

    def expect_members(self, without: Sequence[Machine] = ()) -> None:
        """Wait until `members` lists each machine once, and as online only if it has power. Only the server votes."""
        expected = sorted(
            (one.name, "alive" if one.running else "failed", "leader" if one is self.server else "agent")
            for one in self._lan.others(*without)
        )

        def states() -> list[tuple[str, str]]:
            response = self.server.ask("GET", "/v1/members")
            return sorted((one["Name"], one["statusText"]) for one in response.json) if response.status == 200 else []

        self.wait(lambda: states() == [row[:2] for row in expected], f"the members are {expected}")
        assert [tuple(row.split()[:3]) for row in self.run("meshcron members").splitlines()[1:]] == expected

    def installed(self, package: str) -> dict[str, int]:
        """How often each PC has installed a package since it was imaged, if at all."""
        counts = {pc.name: (self.disk(pc) / "packages").read_text().split().count(package) for pc in self.pcs}
        return {name: count for name, count in counts.items() if count}

    def shutdowns(self) -> list[str]:
        """The PC of each call of `shutdown`, sorted."""
        (file := self._directory / "shutdowns").touch()
        return sorted(file.read_text().split())

    def messages(self) -> list[str]:
        """The first line of each message to the receiver."""
        return [one.body.decode().partition("\n")[0] for one in self._hook.requests]


@contextmanager
def guide_lab(directory: Path) -> Iterator[Lab]:
    lan = Lan("lab", directory, 0, shared_clock.MODULE)
    with ExitStack() as cleanup:
        cleanup.callback(lan.close)
        lan.start()
        yield Lab(directory, lan, cleanup)
