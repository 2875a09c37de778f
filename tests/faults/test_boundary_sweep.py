"""Boundary values neither stop a real agent, nor cause a 500 or an internal error in its log.

Beyond `tests/simulation/test_boundary_values.py`, this covers processes, the store, notifications, tokens and queries.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import product
from pathlib import Path
from urllib.parse import urlencode

import pytest

from meshcron.domain.field_types import Duration, Integer, Number, Size, Time
from tests import shared_clock
from tests.faults.boundary_cases import (
    MACHINE_TAG,
    NAME,
    SETTABLE_FIELDS,
    TIME_CASES,
    WIDE_PAUSE_ENDS,
    Case,
    Request,
    field_cases,
    schedule_cases,
    wide_pause_cases,
)
from tests.faults.boundary_values import DAYS, DURATIONS, EXISTING_NAME, INVALID_TIMES, SCHEDULES, TIMES, ZONES
from tests.faults.sweep import SHARED_PATHS, sweep
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.notify.loopback import Hook

pytestmark = pytest.mark.named

DAY_SECONDS = 86_400

CASES_PER_AGENT = 24
"""Most cases start a process every two seconds, and a small machine must keep up."""

ADMIN_PATHS = ("/v1/tokens", "/v1/invitations", "/v1/audit", "/v1/notify", "/ui/settings", "/ui/audit")

PERIOD_QUERIES = (
    ("/v1/history", "since", "until"),
    ("/v1/history/counts", "since", "until"),
    ("/v1/day", "from", "to"),
    (f"/v1/jobs/{EXISTING_NAME}/times", "since", "until"),
    ("/v1/audit", "since", "until"),
    ("/ui/history", "since", "until"),
)

NUMBER_QUERIES = (
    "/v1/upcoming?hours=",
    f"/v1/jobs/{EXISTING_NAME}/next?count=",
    f"/v1/jobs/{EXISTING_NAME}/executions?_start=",
    "/v1/stats?days=",
    "/v1/jobs?_start=",
    "/v1/jobs?_end=",
    "/v1/history?_start=",
    "/v1/audit?before=",
    "/v1/audit?count=",
    "/ui/jobs?from=",
)


class AgentWithClock:
    """A real agent whose clocks the sweep moves."""

    def __init__(self, directory: Path) -> None:
        self.real = RealAgent(directory / "data", "--tag", MACHINE_TAG)
        self.real.module = shared_clock.MODULE
        self._clock = shared_clock.SharedClock(directory / "clock")

    def start(self) -> None:
        variables = {shared_clock.VARIABLE: str(self._clock.file), "MESHCRON_NOTIFY_LOCAL": "127.0.0.1"}
        self.real.start(TZ=ZONES[0], **variables)
        wait_for(lambda: self.send(Request("GET", "/ready"))[0] == 200, "a leader")

    def send(self, request: Request) -> tuple[int, bytes]:
        self._check_that_it_runs()
        response = self.real.client(*request)
        return response.status, response.body

    def run_jobs(self) -> None:
        time.sleep(3)
        self._check_that_it_runs()

    def restart_after(self, days: int) -> None:
        self.real.kill()
        self._clock.jump_to(self._clock.now() + days * DAY_SECONDS)
        self.start()

    def _check_that_it_runs(self) -> None:
        assert self.real.running, self.real.log


@pytest.fixture
def hook() -> Iterator[Hook]:
    with Hook() as hook:
        yield hook


@pytest.fixture
def agent(tmp_path: Path, hook: Hook) -> Iterator[AgentWithClock]:
    agent = AgentWithClock(tmp_path)
    try:
        agent.start()
        agent.real.call("POST", "/v1/notify", {"name": EXISTING_NAME, "to": hook.url})
        yield agent
    finally:
        agent.real.kill()


def numeric_field_cases() -> Iterator[Case]:
    """Other fields would make a real agent contact a container engine, a web server or a sleeping machine."""
    for field in SETTABLE_FIELDS:
        if isinstance(field.type, Time | Duration | Integer | Number | Size) or field.key in {"schedule", "blackout"}:
            yield from field_cases(field)


def expiry_cases() -> Iterator[Case]:
    """Tokens and invitations that expire at an extreme time."""
    token = {"name": NAME, "role": "viewer"}
    for expires_at in TIMES + INVALID_TIMES:
        yield Case(Request("POST", "/v1/tokens", token | {"expires_at": expires_at}), may_be_refused=True)
    for expires_in in DURATIONS:
        yield Case(Request("POST", "/v1/tokens", token | {"expires_in": expires_in}))
        yield Case(Request("POST", "/v1/invitations", {"expires_in": expires_in}), may_be_refused=True)


def icalendar_cases() -> Iterator[Case]:
    """An iCalendar file with one event on extreme days. Only a real agent has the process that parses it."""
    for days in DAYS:
        first_day, _, last_day = days.replace("-", "").partition("..")
        event = f"UID:a\nDTSTART;VALUE=DATE:{first_day}\nDTEND;VALUE=DATE:{last_day or first_day}"
        text = f"BEGIN:VCALENDAR\nVERSION:2.0\nBEGIN:VEVENT\n{event}\nEND:VEVENT\nEND:VCALENDAR\n"
        yield Case(Request("PUT", f"/v1/calendars/{NAME}", {"text": text}), may_be_refused=True)


def extreme_queries() -> Iterator[str]:
    """Paths with extreme periods, numbers and schedules."""
    times = sorted([*TIMES, *INVALID_TIMES, "0001-01-01", "9999-12-31"])
    for (path, start_key, end_key), start, end in product(PERIOD_QUERIES, times, times):
        if start <= end:
            yield f"{path}?{urlencode({start_key: start, end_key: end})}"
    for (path, start_key, end_key), limit in product(PERIOD_QUERIES, times):
        yield f"{path}?{urlencode({start_key: limit})}"
        yield f"{path}?{urlencode({end_key: limit})}"
    for path, number in product(NUMBER_QUERIES, (0, 1, 366, 2**31, 2**63)):
        yield f"{path}{number}"
    for zone, schedule in product(ZONES, (*SCHEDULES, *(f"@at {limit}" for limit in times))):
        yield f"/v1/explain?{urlencode({'timezone': zone, 'schedule': schedule})}"


def in_batches(*case_makers: Callable[[], Iterable[Case]]) -> Iterator[object]:
    """Divide cases among agents, as parameters of a test."""
    for make_cases in case_makers:
        cases = list(make_cases())
        for first in range(0, len(cases), CASES_PER_AGENT):
            yield pytest.param(cases[first : first + CASES_PER_AGENT], id=f"{make_cases.__name__}-{first}")


@pytest.mark.parametrize(
    "cases", list(in_batches(numeric_field_cases, schedule_cases, *TIME_CASES, expiry_cases, icalendar_cases))
)
def test_boundary_values_break_nothing(agent: AgentWithClock, cases: list[Case]) -> None:
    sweep(agent, cases, SHARED_PATHS + ADMIN_PATHS)


@pytest.mark.parametrize("end", WIDE_PAUSE_ENDS, ids=str)
def test_a_long_pause_of_the_cluster_and_of_a_machine_breaks_nothing(agent: AgentWithClock, end: dict) -> None:
    sweep(agent, wide_pause_cases(end), SHARED_PATHS + ADMIN_PATHS)


def test_a_daily_summary_at_either_end_of_the_day_breaks_nothing(agent: AgentWithClock, hook: Hook) -> None:
    receivers = [
        {"name": NAME, "to": hook.url, "digest": digest, "timezone": zone}
        for digest, zone in product(("00:00", "23:59"), ZONES)
    ]
    sweep(agent, [Case(Request("POST", "/v1/notify", receiver)) for receiver in receivers], SHARED_PATHS + ADMIN_PATHS)


def test_no_extreme_query_causes_a_server_error(agent: AgentWithClock) -> None:
    agent.real.add(EXISTING_NAME, schedule="@hourly", timezone=ZONES[0])
    statuses = {path: agent.send(Request("GET", path))[0] for path in extreme_queries()}
    assert [path for path, status in statuses.items() if status not in {200, 400}] == []
