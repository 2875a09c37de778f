"""HTTP requests that are open or wait at a start barrier during an upgrade are sent once, and their runs succeed."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.faults.recording_site import RecordingSite, Request, finish_jobs, recording, whole_output
from tests.integration.agent.barriers import closed_barrier
from tests.integration.agent.real_agent import ROOT, RealAgent, wait_for
from tests.integration.runtime.http_paths import is_sender, senders_of
from tests.integration.runtime.job_processes import alive
from tests.released.releases import LAST_RELEASE

pytestmark = pytest.mark.named

PROGRAM, SENDER = "program", "sender"
"""What sends a request: the job's own Python, or the sender."""

JOBS = {
    "plain": {},
    "secret": {"secrets": ["TOKEN"]},
    "pattern": {"executor_config": {"expectBody": r"begin \S+ end"}},
    "own": {"nice": 1},
}
"""The fields of each kind of job. `own` always starts its own Python."""


def path_of(request: Request) -> str:
    if "http_request.py" in request.command_line:
        return PROGRAM
    return SENDER if request.client and is_sender(request.client) else "unknown"


class Machine:
    """An agent whose package is in `directory`. The site holds all its requests open until `check_results`."""

    def __init__(self, directory: Path, site: RecordingSite) -> None:
        self.site, self.packages = site, directory / "packages"
        self.agent = RealAgent(directory / "data", "--slots", "200")

    def install_current_build(self) -> None:
        """Replace the package's files, as pip does."""
        shutil.rmtree(self.packages / "meshcron", ignore_errors=True)
        shutil.copytree(ROOT / "meshcron", self.packages / "meshcron")

    def install_next_build(self) -> None:
        """The next build speaks another protocol, and its sender has other code."""
        self.agent.module = "tests.next_build"
        with (self.packages / "meshcron/runtime/processes/sender/program.py").open("a") as file:
            file.write("\nNEXT_BUILD = True\n")

    def start(self) -> None:
        self.agent.start(PYTHONPATH=f"{self.packages}:{ROOT}", PYTHONSAFEPATH="1")
        wait_for(lambda: self.agent.client("GET", "/ready").status == 200, "a ready agent")

    def add(self, name: str, kind: str, schedule: str = "@manually") -> None:
        fields = {"executor": "http", "timeout": "10m", "catch_up": "all", **JOBS[kind]}
        config = {"url": self.site.url(seconds=600), **fields.get("executor_config", {})}
        self.agent.add(name, "", schedule, **fields | {"executor_config": config})

    def add_manual_jobs(self) -> None:
        self.agent.call("PUT", "/v1/secrets/TOKEN", {"value": "open sesame"})
        for kind in JOBS:
            self.add(kind, kind)

    def add_scheduled_jobs(self) -> None:
        for kind in JOBS:
            self.add(f"scheduled-{kind}", kind, "*/3 * * * * *")

    def open_request(self, name: str) -> Request:
        run = self.agent.client("POST", f"/v1/jobs/{name}/run").headers["X-Meshcron-Run"]
        return wait_for(lambda: [request for request in self.site.requests if request.run == run], name)[0]

    def open_requests(self) -> list[str]:
        """Run each manual job, and return the paths of their requests."""
        return [path_of(self.open_request(name)) for name in JOBS]

    def upgrade_with_armed_requests(self, stop: str, install: Callable[[], None] | None = None) -> list[Request]:
        """Stop the agent while requests wait at a start barrier, and start the next. Returns those requests."""
        with closed_barrier(self.agent) as armed:
            if stop == "kill":
                self.agent.kill()
            else:
                self.agent.process.terminate()  # takes effect when the agent is resumed
            if install:
                install()
            assert not armed & {request.execution for request in self.site.requests}
        self.agent.process.wait(20)
        self.start()
        wait_for(lambda: armed <= {request.execution for request in self.site.requests}, "the armed requests")
        return [request for request in self.site.requests if request.execution in armed]

    def check_results(self) -> None:
        """Complete all responses. Each run that was due must have sent one request, and must have succeeded."""
        # Disabling a job skips the runs that are armed.
        disabled_at = datetime.now(UTC)
        results = {
            attempt: (execution["status"], execution["output"])
            for attempt, execution in finish_jobs(self.agent, self.site).items()
            if execution["status"] != "skipped" or datetime.fromisoformat(execution["scheduled_at"]) < disabled_at
        }
        assert results == {attempt: ("success", whole_output(attempt)) for attempt in results}
        assert Counter(request.attempt for request in self.site.requests) == dict.fromkeys(results, 1)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with recording() as site:
        machine = Machine(tmp_path, site)
        yield machine
        if machine.agent.running:
            machine.agent.kill()


def start_release(machine: Machine) -> None:
    """Start the last release, and open requests on both of its paths."""
    LAST_RELEASE.unpack_sources(machine.packages)
    machine.start()
    machine.add_manual_jobs()
    assert machine.open_requests() == [SENDER, SENDER, SENDER, PROGRAM]
    machine.add_scheduled_jobs()


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_open_and_armed_requests_of_the_last_release_succeed_after_the_upgrade(machine: Machine, stop: str) -> None:
    start_release(machine)
    armed = machine.upgrade_with_armed_requests(stop, machine.install_current_build)
    assert {path_of(request) for request in armed} == {SENDER, PROGRAM}
    assert machine.open_requests() == [SENDER, SENDER, SENDER, PROGRAM]
    machine.check_results()


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_the_last_release_sends_requests_with_the_files_of_the_current_build_until_its_restart(
    machine: Machine, stop: str
) -> None:
    """The old agent keeps its sender, and starts the current build's program for a job that needs its own Python."""
    start_release(machine)
    with closed_barrier(machine.agent):
        machine.install_current_build()
    assert machine.open_requests() == [SENDER, SENDER, SENDER, PROGRAM]
    armed = machine.upgrade_with_armed_requests(stop)
    assert {path_of(request) for request in armed} == {SENDER, PROGRAM}
    assert machine.open_requests() == [SENDER, SENDER, SENDER, PROGRAM]
    machine.check_results()


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_the_next_build_adopts_the_requests_of_the_old_sender_and_starts_its_own(machine: Machine, stop: str) -> None:
    machine.install_current_build()
    machine.start()
    machine.add_manual_jobs()
    assert machine.open_requests() == [SENDER, SENDER, SENDER, PROGRAM]
    [old_sender] = senders_of(machine.agent.process.pid)
    machine.add_scheduled_jobs()
    armed = machine.upgrade_with_armed_requests(stop, machine.install_next_build)
    assert old_sender in {request.client for request in armed}

    client = machine.open_request("pattern").client
    assert senders_of(machine.agent.process.pid) == [client]
    assert (client != old_sender, alive(old_sender.pid)) == (True, True)
    machine.check_results()
    wait_for(lambda: not alive(old_sender.pid), "the exit of the old sender")
