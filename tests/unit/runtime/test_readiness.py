"""Waiting until an agent is ready: what it waits for, what it reports meanwhile, and when it gives up."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from meshcron.domain import commands
from meshcron.errors import StartRefused
from meshcron.runtime import readiness
from meshcron.runtime.credentials import ADMIN_FILE, admin_token, local_token
from meshcron.runtime.readiness import READY_POLL_SECONDS, WAITING_POLL_SECONDS, Readiness
from meshcron.runtime.shutdown import Shutdown
from meshcron.runtime.status import CONVERTING, AgentStatus
from tests.unit.core.disk import NODE
from tests.unit.core.lab import Lab
from tests.unit.runtime.samples import FACTS


def wait(directory: Path, agent: object, why_not_ready: Callable[[], str | None], is_converting=bool) -> list[str]:
    """Wait until the agent is ready, and return its announcements.
    The test controls readiness through `why_not_ready`."""
    announced: list[str] = []

    async def scenario() -> None:
        stopping = Shutdown(asyncio.get_running_loop())
        agent_status = SimpleNamespace(why_no_writes=why_not_ready, is_blocked=bool, is_converting=is_converting)
        ready = Readiness(directory, cast("Any", agent), cast("Any", agent_status))
        async with asyncio.timeout(10):
            await ready.wait(stopping, lambda: announced.append("here"))

    asyncio.run(scenario())
    return announced


def of_lab(lab: Lab) -> Callable[[], str | None]:
    return AgentStatus(lab.agent, FACTS, lab.now).why_no_writes


def test_a_leader_is_not_ready_until_the_cluster_has_stored_its_local_token(tmp_path: Path) -> None:
    """Scripts use an agent's local API token as soon as the agent is ready. The token must be valid by then."""
    lab, local, checks = Lab().start(), local_token(tmp_path, NODE, 7), list[None]()

    def why_not_ready() -> None:
        checks.append(None)
        if len(checks) == 3:
            lab.ask(commands.PutToken(local))

    # This leader waits for no other agent, so it does not write `agent.json` before it is ready.
    assert (wait(tmp_path, lab.agent, why_not_ready), len(checks)) == ([], 3)


def test_a_leader_is_not_ready_until_it_has_converted_old_data(tmp_path: Path) -> None:
    lab, is_converting = Lab().start(), [False, True, True]
    lab.put("job", "@daily")
    lab.ask(commands.PutToken(local_token(tmp_path, NODE, 7)))
    wait(tmp_path, lab.agent, of_lab(lab), is_converting.pop)
    assert is_converting == []

    status = AgentStatus(lab.agent, FACTS, lab.now)
    assert status.why_not_ready() is None
    lab.agent.state.health.is_derived = False
    assert status.why_not_ready() == CONVERTING


@pytest.mark.parametrize("known", [True, False])
def test_an_admin_token_that_the_cluster_does_not_know_is_deleted(tmp_path: Path, known: bool) -> None:
    """A new agent creates an admin token in case it forms a cluster. If it joins an existing cluster instead, the token
    is useless. The agent that formed the cluster keeps its token."""
    lab = Lab().start()
    admin, local = admin_token(tmp_path, 7), local_token(tmp_path, NODE, 7)
    if known:
        lab.ask(commands.PutToken(replace(admin, id="first", name="first")))
    lab.ask(commands.PutToken(local))
    wait(tmp_path, lab.agent, of_lab(lab))
    assert (tmp_path / ADMIN_FILE).exists() is known


def stuck(*, alone: bool) -> SimpleNamespace:
    """An agent that is not the leader and knows of none."""
    return SimpleNamespace(stands_alone=alone, leading=False, is_replica=False, state=Lab().start().agent.state)


@pytest.mark.parametrize(
    ("delay", "announced", "pause"), [(0.0, ["here"], WAITING_POLL_SECONDS), (1e6, [], READY_POLL_SECONDS)]
)
def test_an_agent_that_is_slow_to_start_writes_agent_json_before_it_is_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, delay: float, announced: list[str], pause: float
) -> None:
    """The CLI needs `agent.json` to find the agent. A member that waits long for its cluster writes the file early, so
    that users can ask what it is waiting for."""
    pauses: list[float] = []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(readiness, "asyncio", SimpleNamespace(sleep=sleep))
    monkeypatch.setattr(readiness, "ANNOUNCE_SECONDS", delay)
    monkeypatch.setattr(readiness, "READY_SECONDS", 0.0)
    checks = iter([*["no leader"] * 5, None])
    assert wait(tmp_path, stuck(alone=False), lambda: next(checks)) == announced
    assert next(checks, "no more") == "no more"
    assert pauses == [pause] * 5


def test_a_starting_agent_logs_only_once_why_it_is_not_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent keeps waiting for a `--join` address that does not respond. One log line tells the user so."""
    monkeypatch.setattr(readiness, "LOG_WAIT_SECONDS", 0.0)
    why = "this agent is looking for a cluster at 192.0.2.7:8946"
    checks = iter([why, why, why, None])
    with capture_logs() as lines:
        wait(tmp_path, stuck(alone=False), lambda: next(checks))
    assert lines == [{"event": "not ready yet", "why": why, "log_level": "info"}]


def test_a_single_agent_reports_a_slow_disk_if_its_startup_times_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An agent that is the only member does not wait for other machines, so only its disk can delay its startup."""
    monkeypatch.setattr(readiness, "READY_SECONDS", 0.01)
    with pytest.raises(StartRefused, match=rf"{tmp_path}: the disk did not respond within 0.01 s"):
        wait(tmp_path, stuck(alone=True), lambda: "no leader")


@pytest.mark.parametrize("ending", ["halt", "start_over"])
def test_a_starting_agent_stops_waiting_to_become_ready_if_it_halts_or_restarts(tmp_path: Path, ending: str) -> None:
    """`Readiness.wait` blocks until the agent is ready. If the agent halts first, the call raises an error with the
    reason. If the agent restarts itself, the call returns normally."""

    async def scenario() -> None:
        stopping = Shutdown(asyncio.get_running_loop())
        agent_status = SimpleNamespace(why_no_writes=lambda: "no leader", is_blocked=bool)
        ready = Readiness(tmp_path, cast("Any", stuck(alone=False)), cast("Any", agent_status))
        waiting = asyncio.ensure_future(ready.wait(stopping, lambda: pytest.fail("it is not ready")))
        await asyncio.sleep(0)
        getattr(stopping, ending)("the key is another one")
        async with asyncio.timeout(20):
            await waiting

    if ending == "start_over":
        asyncio.run(scenario())
        return
    with pytest.raises(StartRefused, match="the key is another one"):
        asyncio.run(scenario())
