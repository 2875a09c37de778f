"""The home of docs/home.md on real agents whose clocks the test moves, with stand-ins for restic, the hardware of the
NAS, ntfy, Healthchecks and the phone."""

from __future__ import annotations

import http.client
import re
import shlex
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode, urljoin, urlsplit
from zoneinfo import ZoneInfo

from tests import shared_clock
from tests.integration.agent.real_agent import environment, wait_for
from tests.integration.notify.loopback import Hook, Request
from tests.netns.machines import Lan, Machine
from tests.netns.network import enter, run, wake_listener
from tests.shared_clock import SharedClock
from tests.systemd.home_reader import blocks

BERLIN = ZoneInfo("Europe/Berlin")

MINUTE, HOUR, DAY = 60, 3600, 86400

WAKE_AHEAD = 3 * MINUTE
IDLE_AFTER = 5 * MINUTE

COOKIE_MAX = 400 * DAY
"""Browsers keep no cookie for longer."""

CHECK_SECONDS = 1.2
"""The leader checks once a second what is due."""

WAIT_SECONDS = 60.0

NAS_MAC = "02:00:00:00:00:02"

RESTIC = """#!/bin/sh
cd "$(dirname "$0")"
while [ -e busy ]; do sleep 0.05; done
for _ in $(seq 150); do [ -e nas-asleep ] && sleep 0.1; done
if [ -e nas-asleep ]; then echo 'ssh: connect to host nas port 22: No route to host' >&2; exit 1; fi
if [ -e full ]; then echo 'Fatal: unable to save snapshot: no space left on device' >&2; exit 1; fi
echo 'snapshot 4f2a saved'
"""
"""Works while the file `busy` exists. Then it needs the NAS within 15 s, and space on its disk."""


def within[Found](namespace: str, make: Callable[[], Found]) -> Found:
    """Call a function in a network namespace. The sockets that it creates stay there."""
    with ThreadPoolExecutor(1, initializer=enter, initargs=(namespace,)) as inside:
        return inside.submit(make).result()


class Message(NamedTuple):
    """A request to ntfy or to Healthchecks."""

    day: int
    request: Request


class Shown(NamedTuple):
    """What a browser shows after all redirects."""

    status: int
    path: str
    text: str


class Phone:
    """A browser whose cookies expire by the shared clock."""

    def __init__(self, namespace: str, clock: SharedClock) -> None:
        self._namespace = namespace
        self._clock = clock
        self._cookies: dict[str, tuple[str, float]] = {}
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # its owner has accepted the certificate
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE
        self.home_page = ""

    def sign_in(self, link: str) -> None:
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', self.open(link).text))
        assert self.open(link, fields | {"name": "phone", "keep": "long"}).path == "/ui/"
        self.home_page = urljoin(link, "/ui/")

    def open(self, url: str, form: dict[str, str] | None = None) -> Shown:
        parts, now = urlsplit(url), self._clock.now()
        cookies = [f"{name}={value}" for name, (value, expires) in self._cookies.items() if expires > now]
        headers = {"Cookie": "; ".join(cookies), "User-Agent": "Android"}
        if form:
            headers |= {"Origin": f"https://{parts.netloc}", "Content-Type": "application/x-www-form-urlencoded"}
        server = http.client.HTTPSConnection(parts.netloc, timeout=WAIT_SECONDS, context=self._tls)
        try:
            within(self._namespace, server.connect)
            server.request("POST" if form else "GET", f"{parts.path}?{parts.query}", urlencode(form or {}), headers)
            response = server.getresponse()
            text = response.read().decode()
        finally:
            server.close()
        for header in response.headers.get_all("Set-Cookie", []):
            for name, cookie in SimpleCookie(header).items():
                self._cookies[name] = cookie.value, now + min(int(cookie["max-age"] or 0), COOKIE_MAX)
        if location := response.headers.get("Location"):
            return self.open(urljoin(url, location))
        return Shown(response.status, parts.path, text)


class Home:
    """The machines `server`, `nas` and `laptop`. Day 1 is the day after tomorrow, in Berlin."""

    def __init__(self, directory: Path, lan: Lan, cleanup: ExitStack) -> None:
        self.directory = directory
        self.clock = SharedClock(directory / "clock")
        self._lan = lan
        self._day_zero = datetime.now(BERLIN).date() + timedelta(days=1)
        self.server, self.nas, self.laptop = (
            lan.add(name, f"10.77.0.{number}", lan.key) for number, name in enumerate(("server", "nas", "laptop"), 1)
        )
        lan.network.add("phone", "10.77.0.9")
        self.phone = Phone(lan.network.namespace("phone"), self.clock)
        run("ip", "-n", lan.network.namespace("nas"), "link", "set", "eth0", "address", NAS_MAC)
        self._card: socket.socket = cleanup.enter_context(wake_listener(lan.network.namespace("nas"), 0))
        self.received: list[Message] = []
        self._hook = cleanup.enter_context(within(lan.network.namespace("server"), lambda: Hook(self._receive)))

    def _receive(self, request: Request) -> tuple[int, dict[str, str], bytes]:
        today = datetime.fromtimestamp(self.clock.now(), BERLIN).date()
        self.received.append(Message((today - self._day_zero).days, request))
        return 200, {}, b"OK"

    # The guide

    def set_up(self) -> None:
        """Follow the guide, on the evening before day 1."""
        (restic := self.directory / "restic").write_text(RESTIC)
        restic.chmod(0o755)
        self._start(self.server, 'notify_local = ["127.0.0.1"]')
        wait_for(lambda: self.server.mesh()["leader"], "the server leads")
        self._start(self.nas, f'when_idle = "touch {self.directory}/nas-idle"')
        self._start(self.laptop, "sometimes_offline = true")
        self._lan.wait_until_whole(voters=1)
        self.pass_time(self.at(0, "20:00"))
        stand_ins = {
            "https://ntfy.sh/TOPIC": f"{self._hook.url}/topic --format ntfy",
            "https://hc-ping.com/UUID": f"{self._hook.url}/ping/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278",
            "-- restic": f"-- {restic}",
        }
        guide = "".join(blocks("docs/home.md", "bash")).replace("\\\n", "")
        for real, stand_in in stand_ins.items():
            assert real in guide
            guide = guide.replace(real, stand_in)
        for command in re.findall(r"^meshcron ((?:notify add|secret set|add|set) .*)", guide, re.MULTILINE):
            self.meshcron(*shlex.split(command, comments=True))
        [link] = set(re.findall(r"https://\S+link=\S+", self.meshcron("ui", "--share")))
        self.phone.sign_in(link)
        self._suspend_nas()
        self.let_nas_sleep()

    def _start(self, machine: Machine, settings: str) -> None:
        (config := self.directory / f"{machine.name}.toml").write_text(f"{settings}\n")
        machine.launch("--config", str(config), before=("env", f"{shared_clock.VARIABLE}={self.clock.file}"))
        machine.wait()

    def meshcron(self, *args: str) -> str:
        """Run a command on the server, and return its output."""
        command = [*self._lan.network.inside("server"), sys.executable, "-m", "meshcron", *args]
        variables = environment(MESHCRON_DATA_DIR=str(self.server.directory), MESHCRON_JOB_TIMEZONE=BERLIN.key)
        done = subprocess.run(
            command, env=variables, input="secret\n", capture_output=True, text=True, check=False, timeout=WAIT_SECONDS
        )
        assert done.returncode == 0, done
        return done.stdout

    def call(self, method: str, path: str) -> Any:
        response = self.server.ask(method, path)
        assert response.status in {200, 201, 202}, response
        return response.json

    # Time

    def at(self, day: int, time_of_day: str) -> float:
        return (
            datetime.fromisoformat(f"{self._day_zero + timedelta(days=day)} {time_of_day}")
            .replace(tzinfo=BERLIN)
            .timestamp()
        )

    def pass_time(self, until: float) -> None:
        """Jump, and wait until the receivers have what became due."""
        self.clock.jump_to(until)
        time.sleep(CHECK_SECONDS)
        self.wait(lambda: not any(one["waiting"] for one in self.call("GET", "/v1/notify")), "all are notified")

    def wait[Found](self, condition: Callable[[], Found | None], what: str) -> Found:
        """Wait in real time. Meanwhile, the NAS obeys its Wake-on-LAN packet and its `when_idle` command."""

        def check() -> Found | None:
            if self._was_woken() and self.clock.is_asleep("nas"):
                self.clock.resume("nas", self.nas.pid)
                (self.directory / "nas-asleep").unlink()
            elif (self.directory / "nas-idle").exists():
                time.sleep(0.3)  # `systemctl suspend` returns before the machine sleeps
                self._suspend_nas()
            return condition()

        return wait_for(check, f"{what}, at {datetime.fromtimestamp(self.clock.now(), BERLIN)}", WAIT_SECONDS)

    # Machines

    def _was_woken(self) -> bool:
        packets = []
        with suppress(BlockingIOError):
            while True:
                packets.append(self._card.recv(2048))
        return any(bytes.fromhex(NAS_MAC.replace(":", "")) * 16 in one for one in packets)

    def _suspend_nas(self) -> None:
        self.clock.suspend("nas", self.nas.pid)
        self._was_woken()
        (self.directory / "nas-idle").unlink(missing_ok=True)
        (self.directory / "nas-asleep").touch()

    def is_online(self, name: str) -> bool:
        return any(one["Name"] == name and one["statusText"] == "alive" for one in self.call("GET", "/v1/members"))

    def close_lid(self) -> None:
        self.clock.suspend("laptop", self.laptop.pid)
        self.pass_time(self.clock.now() + MINUTE)
        self.wait(lambda: not self.is_online("laptop"), "the laptop is offline")

    def open_lid(self) -> None:
        self.clock.resume("laptop", self.laptop.pid)
        self.wait(lambda: self.is_online("laptop"), "the laptop is online")

    def let_nas_sleep(self) -> None:
        """Let the time pass after which the NAS must suspend, if a job has woken it."""
        if not self.clock.is_asleep("nas"):
            self.pass_time(self.clock.now())
            self.clock.jump_to(self.clock.now() + IDLE_AFTER)
            self.wait(lambda: self.clock.is_asleep("nas"), "the NAS suspends")
        self.clock.jump_to(self.clock.now() + MINUTE)
        self.wait(lambda: not self.is_online("nas"), "the NAS is offline")

    # Runs

    def statuses(self, job: str) -> list[str]:
        """The statuses in the history of a job, oldest first."""
        return [one["status"] for one in self.server.executions(job)]

    def _ended(self, job: str) -> int:
        found = self.call("GET", f"/v1/jobs/{job}")
        return int(found["success_count"] + found["error_count"])

    @contextmanager
    def one_run(self, job: str) -> Iterator[None]:
        """Wait at the end of the block for the end of one more run."""
        before = self._ended(job)
        yield
        self.wait(lambda: self._ended(job) > before, f"{job} ends")

    def reach_tick(self, due: float) -> None:
        """Go to a scheduled time, for which the NAS must wake up in advance."""
        self.clock.jump_to(due - WAKE_AHEAD)
        self.wait(lambda: self.is_online("nas"), "the NAS wakes up")
        self.clock.jump_to(due - 1)

    def scheduled_run(self, job: str, due: float) -> None:
        with self.one_run(job):
            self.reach_tick(due)
        self.let_nas_sleep()

    @contextmanager
    def condition(self, name: str) -> Iterator[None]:
        """Within the block, the stand-in for restic finds the file `busy` or `full`."""
        (self.directory / name).touch()
        try:
            yield
        finally:
            (self.directory / name).unlink()


@contextmanager
def guide_home(directory: Path) -> Iterator[Home]:
    """The home after the last step of the guide. The NAS sleeps."""
    lan = Lan("home", directory, 0, shared_clock.MODULE)
    with ExitStack() as cleanup:
        cleanup.callback(lan.close)
        lan.start()
        home = Home(directory, lan, cleanup)
        home.set_up()
        yield home
