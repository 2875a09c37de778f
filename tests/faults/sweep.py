"""Sends cases to an agent, lets time pass, and checks that nothing breaks. The agent may be simulated or real."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Protocol

from tests.faults.boundary_cases import MACHINE_TAG, NAME, Case, Request, add_job
from tests.faults.boundary_values import EXISTING_NAME, ZONES

SHARED_PATHS = (
    "/v1/jobs?recent=5",
    "/v1/upcoming",
    "/v1/day",
    "/v1/export",
    "/v1/advice",
    "/v1/pause",
    "/v1/calendars",
    "/v1/stats",
    "/metrics",
    "/ui",
    "/ui/jobs",
    "/ui/upcoming",
    "/ui/history",
    "/ui/calendars",
    "/ui/machines",
    "/ui/changes",
)
"""The lists and pages that one job could break for all."""

JOB_PATHS = ("/v1/jobs/{}/next", "/ui/jobs/{}", "/ui/jobs/{}/edit")

OUTAGE_DAYS = (2, 400)
"""After the first outage, runs are missed. After the second, the longest duration has passed."""


class SweptAgent(Protocol):
    """The only agent of a cluster. It has MACHINE_TAG, and a receiver called EXISTING_NAME.

    Its methods fail if it has stopped.
    """

    def send(self, request: Request) -> tuple[int, bytes]:
        """Return the status and the body of the response."""

    def run_jobs(self) -> None:
        """Wait until a job that is due every two seconds has run."""

    def restart_after(self, days: int) -> None:
        """Kill the agent, and start it that much later."""


def sweep(agent: SweptAgent, cases: Iterable[Case], shared_paths: Sequence[str] = SHARED_PATHS) -> None:
    """Check that no response is a server error, and that an ordinary job keeps running."""
    _require(agent, add_job({"name": EXISTING_NAME, "command": "true", "timezone": ZONES[0]}))
    _require(agent, Request("PUT", f"/v1/calendars/{EXISTING_NAME}", {"text": "2020-01-01"}))
    _require(agent, Request("PUT", f"/v1/secrets/{EXISTING_NAME}", {"value": "not a real secret"}))
    accepted = [_try_case(agent, case, f"case{number}") for number, case in enumerate(cases)]
    assert any(accepted), "all cases were refused"
    agent.run_jobs()
    _read(agent, shared_paths)
    job_names = [job["name"] for job in json.loads(_require(agent, Request("GET", "/v1/jobs")))]
    _read(agent, (path.format(name) for name in job_names if name.isascii() for path in JOB_PATHS))
    for days in OUTAGE_DAYS:
        agent.restart_after(days)
        agent.run_jobs()
    _read(agent, shared_paths)
    _check_that_the_healthy_job_runs(agent)


def _try_case(agent: SweptAgent, case: Case, name: str) -> bool:
    """Send the requests of a case, and return whether its value was accepted."""
    for request in case.preparation:
        _require(agent, _with_name(request, name))
    status, body = agent.send(_with_name(case.request, name))
    assert status < (500 if case.may_be_refused else 300), (body, case)
    return status < 400


def _with_name(request: Request, name: str) -> Request:
    return Request(*json.loads(json.dumps(request).replace(NAME, name)))


def _require(agent: SweptAgent, request: Request) -> bytes:
    status, body = agent.send(request)
    assert status < 300, (body, request)
    return body


def _read(agent: SweptAgent, paths: Iterable[str]) -> None:
    for path in paths:
        _require(agent, Request("GET", path))


def _check_that_the_healthy_job_runs(agent: SweptAgent) -> None:
    _require(agent, Request("POST", "/v1/unpause"))
    _require(agent, Request("POST", "/v1/unpause", {"tag": MACHINE_TAG}))
    successes = _count_successes(agent)
    for _ in range(10):  # it may have to wait for a slot
        agent.run_jobs()
        if _count_successes(agent) > successes:
            return
    raise AssertionError(f"the job {EXISTING_NAME} no longer runs")


def _count_successes(agent: SweptAgent) -> int:
    return json.loads(_require(agent, Request("GET", f"/v1/jobs/{EXISTING_NAME}")))["success_count"]
