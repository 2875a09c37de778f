"""Runs a real agent under a supervisor while one function fails for the job `marked`, and observes what still works."""

from __future__ import annotations

import http.client
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.faults.injection import AGENT_MODULE, CAUSE, MARKED, MARKED_ZONE, Fault, Hit, uid_in
from tests.integration.agent.real_agent import RealAgent
from tests.integration.notify.loopback import Hook

SHAPES = ("cron", "child", "monitor", "standalone", "failing")
"""The kinds of marked job. Together they reach most functions that handle a job."""

MAIN_PATHS = ("/v1/jobs", "/ui", "/ui/jobs")
"""The list, the Overview and the Jobs page."""

OTHER_PATHS = (
    *("/v1/jobs?recent=5", "/v1/jobs?state=failed", "/v1/upcoming", "/v1/day", "/v1/stats", "/v1/stats/health"),
    *("/v1/history", "/v1/advice", "/v1/monitors", "/v1/standalone", "/metrics"),
    *("/ui/upcoming", "/ui/history", "/ui/machines", "/ui/machines/one"),
    *(f"/v1/jobs/{MARKED}", f"/ui/jobs/{MARKED}", f"/ui/jobs/{MARKED}/edit"),
)

EXITS_MAX = 5
"""The supervisor gives up after this many exits, as systemd does."""

OTHER_RUNS = 3
"""The other job counts as running if it starts this often in a row without an exit of the agent."""

DISCOVERY_SECONDS = 8
WAIT_SECONDS = 30
"""How long to wait for something that may never happen, such as a notification."""


class Case(NamedTuple):
    function: str
    shape: str


class Outcome(NamedTuple):
    """What a user sees while the function fails."""

    case: Case
    areas: set[str]
    """Where the function has failed; empty if it was never called."""
    exits: int
    others_run: bool
    failed_paths: list[str]
    health: dict[str, Any] | None
    """The health of the marked job; None if it cannot be read."""
    is_notified: bool
    doubled_runs: int
    is_deleted: bool

    @property
    def is_contained(self) -> bool:
        return self.others_run and not set(MAIN_PATHS) & set(self.failed_paths)

    @property
    def is_in_core(self) -> bool:
        return bool(self.areas - {"read"})

    @property
    def is_green(self) -> bool:
        return self.health is not None and not self.health["warning"]


class Site:
    """A supervised agent with a receiver, the marked job, and the job `good`, which runs every second."""

    def __init__(self, directory: Path, fault: Fault, hook: Hook) -> None:
        self._directory = directory
        self._fault = fault
        self._hook = hook
        self.exits = 0
        self.agent = RealAgent(directory / "data", "--notify-local", "127.0.0.1")
        self.agent.module = AGENT_MODULE

    def set_up(self, shape: str) -> None:
        """Start the agent, create the jobs, and arm the fault."""
        agent = self.agent
        agent.start(**self._fault.variables)
        agent.call("POST", "/v1/notify", {"name": "me", "to": self._hook.url})
        agent.call("PUT", "/v1/calendars/freeze", {"text": "2020-01-01"})
        agent.add("good", self._logging("good"), "* * * * * *", shell=True)
        if shape == "child":
            agent.add("other", schedule="* * * * * *")
        agent.call("POST", "/v1/jobs", self._marked_job(shape))
        self._fault.arm(uid_in(agent.directory))

    def _marked_job(self, shape: str) -> dict[str, object]:
        job = {"name": MARKED, "schedule": "*/2 * * * * *", "timezone": MARKED_ZONE}
        job |= {"skip": ["freeze"], "blackout": ["2020-02-02"]}
        if shape == "monitor":
            return job | {"executor": "monitor", "grace": "1h"}
        conditions = {"jitter": "1s", "lock": "db", "only_if": "true", "concurrency": "forbid"}
        fields = {
            "cron": conditions | {"retries": 1, "timeout": "1m"},
            "child": {"schedule": "@manually", "parent_jobs": ["good", "other"]},
            "standalone": {"standalone": True, "tags": {"meshcron.host": "one"}},
            "failing": {"command": f"{self._logging(MARKED)}; echo no space left; exit 3"},
        }
        return job | {"command": self._logging(MARKED), "shell": True} | fields[shape]

    def _logging(self, name: str) -> str:
        """A command that logs its start. Two equal lines mean that something ran twice.

        MESHCRON_SCHEDULED_AT would not do: on a busy machine, two runs of a parent can end within one second.
        """
        return f'echo "$MESHCRON_LOGICAL_TIME $MESHCRON_ATTEMPT" >> {shlex.quote(str(self._directory / name))}'

    def starts(self, name: str) -> list[str]:
        file = self._directory / name
        return file.read_text().splitlines() if file.exists() else []

    def supervise(self, until: Callable[[], object], seconds: float = WAIT_SECONDS) -> bool:
        """Restart the agent after each exit, until a condition holds. False after a timeout, or too many exits."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and self.exits < EXITS_MAX:
            if not self.agent.running:
                self.exits += 1
                with suppress(AssertionError):  # it has exited again at once
                    self.agent.start(**self._fault.variables)
                deadline = time.monotonic() + seconds
            elif until():
                return True
            else:
                time.sleep(0.2)
        return False

    def others_run(self) -> bool:
        """Whether `good` keeps starting while the agent stays up."""
        counts_at_start: dict[int, int] = {}

        def has_run_since_last_exit() -> bool:
            count = len(self.starts("good"))
            return count >= counts_at_start.setdefault(self.exits, count) + OTHER_RUNS

        return self.supervise(has_run_since_last_exit)

    def request(self, method: str, path: str) -> Any:
        """The response if the request has succeeded, else None."""
        with suppress(OSError, http.client.HTTPException):
            response = self.agent.client(method, path)
            return response if response.status == http.client.OK else None
        return None

    def failed_paths(self) -> list[str]:
        return [path for path in (*MAIN_PATHS, *OTHER_PATHS) if self.request("GET", path) is None]

    def health(self) -> dict[str, Any] | None:
        response = self.request("GET", f"/v1/jobs/{MARKED}")
        return response and response.json["health"]

    def is_notified(self) -> bool:
        bodies = (request.body.decode() for request in list(self._hook.requests))
        return any(MARKED in body and CAUSE in body for body in bodies)


@contextmanager
def _site(directory: Path, fault: Fault, shape: str) -> Iterator[Site]:
    with Hook() as hook:
        site = Site(directory, fault, hook)
        try:
            site.set_up(shape)
            yield site
        finally:
            if site.agent.running:
                site.agent.kill()


def discover(directory: Path, functions: str, shape: str) -> set[Hit]:
    """Find those of the functions that handle a marked job of this shape, while it runs and is shown."""
    directory.mkdir()
    fault = Fault(directory / "fault", functions, raises=False)
    with _site(directory, fault, shape) as site:
        assert site.supervise(lambda: len(site.starts("good")) >= DISCOVERY_SECONDS, 2 * WAIT_SECONDS)
        assert (site.failed_paths(), site.exits) == ([], 0), site.agent.log
        return fault.hits()


def run_trial(directory: Path, case: Case) -> Outcome:
    """Let one function fail, wait until the agent has settled, and then look at everything."""
    directory.mkdir()
    fault = Fault(directory / "fault", case.function)
    with _site(directory, fault, case.shape) as site:

        def is_hit() -> bool:
            site.failed_paths()  # only a request reaches a function that describes the job
            return bool(fault.hits())

        site.supervise(is_hit)
        others_run = site.others_run()
        areas = {hit.area for hit in fault.hits()}
        if others_run and areas - {"read"}:
            site.supervise(site.is_notified)
            others_run = site.others_run()
        failed_paths, health = site.failed_paths(), site.health()
        is_deleted = site.request("DELETE", f"/v1/jobs/{MARKED}") is not None
        doubled_runs = sum(len(starts) - len(set(starts)) for starts in map(site.starts, ("good", MARKED)))
        return Outcome(
            case, areas, site.exits, others_run, failed_paths, health, site.is_notified(), doubled_runs, is_deleted
        )
