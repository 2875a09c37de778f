"""The concurrency policies allow, forbid, queue and replace, which apply when a tick is due while its job runs."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import SECOND_US
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab

OPEN = "overlap: the last run is still open"
QUEUED = 20, "armed", "waiting for the previous run"
WAITS = "overlap: one run waits already"


def busy(policy: str, **job: object) -> Lab:
    """Return an agent with a job that is due every ten seconds, and whose run of second 10 is still running."""
    lab = Lab().start()
    lab.put(**{"schedule": "*/10 * * * * *", "concurrency": policy, **job})  # type: ignore[arg-type] # the test chooses the fields
    lab.advance_to(15)
    assert lab.records() == [(10, "running", "")]
    return lab


def test_concurrency_allow_starts_every_tick_in_parallel() -> None:
    lab = busy("allow")
    lab.advance_to(45)
    assert lab.records() == [(tick, "running", "") for tick in (10, 20, 30, 40)]


def test_the_forbid_policy_skips_each_tick_while_the_previous_run_continues() -> None:
    """A job with `concurrency: forbid` runs for longer than its interval. Each tick during that run is skipped, and the
    first tick after it starts."""
    lab = busy("forbid")
    # The skip is decided when the tick is due, not ahead of time.
    lab.advance_to(19.9)
    assert lab.records() == [(10, "running", "")]
    lab.advance_to(35)
    assert lab.records() == [(10, "running", ""), (20, "skipped", OPEN), (30, "skipped", OPEN)]
    lab.end_all()
    lab.advance_to(45)
    assert lab.records()[-1] == (40, "running", "")


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_the_agent_does_not_busy_loop_while_a_running_job_blocks_its_next_tick(policy: str) -> None:
    """The next tick of a job is a few seconds away, but cannot be dispatched because the previous run has not ended.
    The agent wakes up only a few times until the tick is due."""
    lab = busy(policy)
    lab.advance_to(16)
    wakes = lab.wakes
    lab.advance_to(19.9)
    assert lab.wakes - wakes <= 5


def test_the_forbid_policy_starts_a_tick_if_the_previous_run_ends_just_in_time() -> None:
    """A job has `concurrency: forbid`, and its run ends half a second before the next tick. The runs do not overlap, so
    that tick starts on time."""
    lab = busy("forbid")
    lab.advance_to(19.5)
    lab.end_all()
    assert lab.records()[-1] == (20, "armed", "")
    lab.advance_to(20.01)
    assert len(lab.running) == 1


def test_the_queue_policy_lets_one_tick_wait_and_skips_further_ticks() -> None:
    """A job with `concurrency: queue` is still running when two more ticks are due. The first waits, and the second is
    skipped. The waiting run starts as soon as the previous run ends, and keeps its scheduled time."""
    lab = busy("queue")
    lab.advance_to(35)
    assert lab.records() == [(10, "running", ""), QUEUED, (30, "skipped", WAITS)]
    lab.end_all()
    assert len(lab.running) == 1
    lab.advance_to(36)
    assert sorted(lab.records()) == [(10, "success", ""), (20, "running", ""), (30, "skipped", WAITS)]
    assert lab.executions()[-1].trigger == "schedule"


def test_the_queue_accepts_another_run_once_the_queued_run_has_started() -> None:
    lab = busy("queue")
    lab.advance_to(25)
    lab.end_all()
    lab.advance_to(35)
    lab.end_all()
    lab.advance_to(36)
    assert sorted(lab.records()) == [(10, "success", ""), (20, "success", ""), (30, "running", "")]


def test_the_replace_policy_kills_the_previous_run_and_then_starts_the_next() -> None:
    """A job with `concurrency: replace` is still running when its next tick is due. The old run gets a signal, and the
    new run starts after the old one has ended."""
    lab = busy("replace")
    (old,) = lab.running
    lab.advance_to(20.1)
    assert lab.signals == [(old, False)]
    assert lab.records() == [(10, "running", ""), QUEUED]
    lab.end(old, None, signal=15)
    lab.advance(0.2)
    assert lab.records() == [(10, "killed", ""), (20, "running", "")]


def test_concurrency_replace_waits_for_a_run_that_ignores_sigterm() -> None:
    """SIGKILL follows SIGTERM after the grace period. Ticks that become due meanwhile are skipped."""
    lab = busy("replace")
    (old,) = lab.running
    lab.advance_to(31)
    assert lab.signals == [(old, False), (old, True)]
    assert sorted(lab.records()) == [(10, "running", ""), QUEUED, (30, "skipped", WAITS)]
    lab.end(old, None, signal=9)
    lab.advance(0.2)
    assert sorted(lab.records()) == [(10, "killed", ""), (20, "running", ""), (30, "skipped", WAITS)]


@pytest.mark.parametrize("policy", ["forbid", "queue"])
def test_a_pending_retry_blocks_the_next_tick_if_the_job_allows_no_overlap(policy: str) -> None:
    """A run has failed, and is waiting for its retry when the next tick is due. That run is not over yet, so the
    concurrency policies `forbid` and `queue` do not start the tick."""
    lab = busy(policy, retries=1, retry_delay_us=8 * SECOND_US)
    lab.end_all(code=1)
    lab.advance_to(21)
    attempts = [(one.scheduled_wall_us - second(0), one.attempt) for one in lab.executions() if one.agent]
    assert attempts == [(10 * SECOND_US, 1)]
    lab.advance_to(25)
    attempts = [(one.scheduled_wall_us - second(0), one.attempt) for one in lab.executions() if one.agent]
    assert attempts == [(10 * SECOND_US, 1), (10 * SECOND_US, 2)]


def test_concurrency_replace_cancels_a_pending_retry() -> None:
    """There is no process to kill: the retry is skipped, and the new run starts at once."""
    lab = busy("replace", retries=1, retry_delay_us=3600 * SECOND_US)
    lab.end_all(code=1)
    lab.advance_to(21)
    assert sorted(lab.records()) == [(10, "failed", "exit code 1"), (10, "skipped", "stopped"), (20, "running", "")]


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_a_job_that_runs_at_reboot_follows_its_concurrency_policy(policy: str) -> None:
    """A machine boots again while the run from its previous boot has no result yet. The new run waits for that
    result even with `forbid`, because nothing else would start the job until the next boot."""
    lab = Lab().start()
    lab.put(schedule="@reboot", concurrency=policy)
    lab.crash()
    lab.advance(1)
    lab.crash()
    lab.advance(1)
    for _ in range(2):
        lab.end_all()
        lab.advance(1)
    first, second_run = lab.executions()
    assert first.status == ("killed" if policy == "replace" else "success")
    assert (second_run.status, second_run.trigger) == ("success", "reboot")
    assert first.run_id != second_run.run_id


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_the_concurrency_policy_still_applies_after_the_agent_restarts(policy: str) -> None:
    """The agent restarts while a job that allows no overlap is running. It adopts the job's process, and starts no
    second run until that process has ended."""
    lab = busy(policy)
    lab.crash(seconds_down=1)
    lab.advance_to(25)
    assert len(lab.launches) == 1
    lab.end_all()
    lab.advance_to(35)
    started = sorted(one.scheduled_wall_us // SECOND_US % 60 for one in lab.executions() if one.agent)
    assert started == ([10, 30] if policy == "forbid" else [10, 20])
    assert len(lab.running) == 1


@pytest.mark.parametrize("policy", ["forbid", "queue", "replace"])
def test_a_lost_run_does_not_block_the_next_run_of_its_job(policy: str) -> None:
    """A job allows no overlapping runs, and one of its runs is recorded as `lost`. The next tick starts anyway, as the
    API contract requires for `concurrency`."""
    lab = busy(policy)
    lab.running.clear()
    lab.crash(seconds_down=1)
    lab.advance_to(21)
    assert lab.records() == [(10, "lost", "no trace of it"), (20, "running", "")]


@pytest.mark.parametrize(
    ("policy", "first", "then"),
    [
        ("forbid", ["running", "skipped", "skipped"], ["skipped", "skipped", "success"]),
        ("queue", ["armed", "running", "skipped"], ["running", "skipped", "success"]),
        ("replace", ["armed", "running", "skipped"], ["killed", "running", "skipped"]),
        ("allow", ["running", "running", "running"], ["success", "success", "success"]),
    ],
)
def test_a_job_that_is_started_by_its_parent_follows_its_concurrency_policy(
    policy: str, first: list[str], then: list[str]
) -> None:
    """A parent job finishes three times, and triggers its child job each time, while the child's first run continues.
    The child's `concurrency` setting treats these runs like overlapping ticks."""
    lab = Lab().start()
    lab.put("parent", "@yearly")
    lab.put("child", "@manually", parent_jobs=("parent",), concurrency=policy)
    # At most one run waits, and `replace` kills the open run.
    for _ in range(3):
        lab.run("parent")
        lab.advance(0.1)
        (parent,) = [one for one in lab.executions("parent") if one.id in lab.running]
        lab.end(parent.id)
        lab.advance(0.2)
    assert sorted(one.status.value for one in lab.executions("child")) == first
    (oldest,) = {one.id for one in lab.executions("child")[:1]}
    assert lab.signals == ([(oldest, False)] if policy == "replace" else [])
    lab.end_all()
    lab.advance(0.2)
    assert sorted(one.status.value for one in lab.executions("child")) == then
    assert {one.trigger for one in lab.executions("child")} == {"parent"}
    overlaps = {one.reason for one in lab.executions("child") if one.status.value == "skipped"}
    assert len(overlaps) == (0 if policy == "allow" else 1)
