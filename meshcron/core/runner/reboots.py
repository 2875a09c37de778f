"""Holds back the result of a command that reboots the machine, until the machine has rebooted or it is too late.

Even a command that has failed may have started a reboot, so its machine keeps its place in the rollout for a while.
The held result is stored like any other, so it survives the reboot.

The result of a `@reboot` job is held too if a signal has ended it: a shutdown may reach the job before the agent.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from meshcron.core.runner.execution import LocalExecution
from meshcron.domain.constants import REBOOT_TIMEOUT_US, SECOND_US
from meshcron.domain.model import Ending, Instant
from meshcron.domain.reasons import MACHINE_RESTARTED, Reason, reason_of
from meshcron.formats.messages import ResultItem
from meshcron.text.durations import spaced

HELD = "the machine has not rebooted yet"
"""The reason that marks a held result. It is never sent."""

HELD_FAILURE = f"{HELD}; "
"""The prefix for the reason of a held result that a reboot does not turn into a success."""

AFTER_FAILURE_US = 70 * SECOND_US
"""How long a failed command may take to reboot the machine after all. `shutdown -r` waits for a minute."""

AFTER_SIGNAL_US = 10 * SECOND_US
"""How much later than a `@reboot` job a shutdown may end the agent."""

SHUTDOWN_SIGNALS = frozenset({1, 9, 15})
"""HUP, KILL and TERM, with which a shutdown ends processes. A shell reports them as 128 plus the number."""


class RebootWaits:
    """The executions on this agent whose command has ended, and which wait for the reboot."""

    def __init__(self) -> None:
        self.boot_start = 0
        """The number of the agent's first start since the machine booted."""
        self._deadlines: dict[str, int] = {}
        """The monotonic time at which each waiting execution times out, by id."""

    def __len__(self) -> int:
        return len(self._deadlines)

    def __contains__(self, execution_id: str) -> bool:
        return execution_id in self._deadlines

    def __iter__(self) -> Iterator[str]:
        return iter(self._deadlines)

    def next_wakeup(self) -> int | None:
        return min(self._deadlines.values(), default=None)

    def expired(self, now: Instant) -> list[str]:
        return [execution_id for execution_id, boot_us in self._deadlines.items() if boot_us <= now.boot_us]

    def settle_result(
        self, seen: LocalExecution, item: ResultItem, now: Instant, *, got_term: bool = False
    ) -> ResultItem:
        """Return the result of an execution whose command has ended with `item`. It may be one to hold."""
        if seen.order and seen.order.ends_at_shutdown and item.kind == "ended":
            is_signalled = got_term or _has_shutdown_signal(item) or item.reason.startswith(HELD)
            if is_signalled and item.reason != MACHINE_RESTARTED:
                return self._settle_after_signal(seen, item, now)
            return item
        if seen.order is None or not seen.order.reboots or item.kind == "failed":  # the command has not started
            return item
        held = item if item.reason.startswith(HELD) else _held(item, seen.started_wall_us or now.wall_us, now)
        from_us, limit_us = _limit(held, seen.order.timeout_us)
        left_us = limit_us - max(0, now.wall_us - from_us)
        if seen.incarnation >= self.boot_start:
            self._deadlines[seen.execution_id] = now.boot_us + left_us
            return held
        if held.reason != HELD:
            return replace(held, reason=held.reason.removeprefix(HELD_FAILURE))
        if left_us < 0:
            return _ended(replace(held, kind="timeout", reason=not_returned(limit_us), success=False), now)
        return _ended(replace(held, reason="", success=True), now)

    def _settle_after_signal(self, seen: LocalExecution, item: ResultItem, now: Instant) -> ResultItem:
        """Return the result of a `@reboot` job that a signal has ended: a shutdown, if the machine has booted since."""
        assert item.ending is not None
        if seen.incarnation < self.boot_start:
            return replace(item, reason=MACHINE_RESTARTED, success=False)
        waited_us = max(0, now.wall_us - item.ending.finished_wall_us)
        self._deadlines[seen.execution_id] = now.boot_us + AFTER_SIGNAL_US - waited_us
        return replace(item, reason=HELD_FAILURE + item.reason.removeprefix(HELD_FAILURE))

    def on_killed(self, seen: LocalExecution, now: Instant) -> ResultItem:
        """Return the held result of an execution that is killed while it waits."""
        assert seen.result is not None
        if seen.order and seen.order.ends_at_shutdown:  # no reboot is expected
            return replace(self.give_up(seen, now), kind="killed", reason="", success=False)
        return self.settle_result(seen, replace(seen.result, kind="killed", reason=HELD_FAILURE, success=False), now)

    def give_up(self, seen: LocalExecution, now: Instant) -> ResultItem:
        """Stop waiting for the reboot, and return the final result."""
        assert seen.result is not None
        assert seen.order is not None
        del self._deadlines[seen.execution_id]
        if seen.result.reason != HELD:
            return replace(seen.result, reason=seen.result.reason.removeprefix(HELD_FAILURE))
        reason = f"the machine did not reboot within {spaced(_limit(seen.result, seen.order.timeout_us)[1])}"
        return _ended(replace(seen.result, kind="timeout", reason=reason, success=False), now)


def _held(item: ResultItem, started_us: int, now: Instant) -> ResultItem:
    if not _may_have_rebooted(item):
        return replace(item, reason=HELD_FAILURE + item.reason)
    return replace(item, kind="ended", reason=HELD, started_wall_us=started_us, ending=_without_signal(item, now))


def _limit(held: ResultItem, timeout_us: int) -> tuple[int, int]:
    """Return from when and for how long a result is held. A command that has failed only by its output has rebooted
    as likely as one that has succeeded."""
    assert held.ending is not None
    if held.reason != HELD and (held.kind != "ended" or held.ending.exit_code != 0):
        return held.ending.finished_wall_us, AFTER_FAILURE_US
    return (held.started_wall_us, timeout_us) if timeout_us else (held.ending.finished_wall_us, REBOOT_TIMEOUT_US)


def not_returned(timeout_us: int) -> str:
    """Return the reason of a reboot that took too long. The leader records it if the machine stays offline."""
    return f"the machine did not return within {spaced(timeout_us)}"


def _may_have_rebooted(item: ResultItem) -> bool:
    """Whether a command succeeded, or may have been cut off by a shutdown."""
    if item.kind != "ended" or item.ending is None:
        return item.kind == "lost"
    return item.success or _has_shutdown_signal(item) or reason_of(item.reason) is Reason.MACHINE_RESTARTED


def _has_shutdown_signal(item: ResultItem) -> bool:
    assert item.ending is not None
    return (item.ending.signal or (item.ending.exit_code or 0) - 128) in SHUTDOWN_SIGNALS


def _without_signal(item: ResultItem, now: Instant) -> Ending:
    """Return the output of a command, with its exit code only if it succeeded."""
    if item.ending is None:
        return Ending(
            exit_code=None,
            signal=None,
            finished_wall_us=now.wall_us,
            output_tail="",
            output_bytes=0,
            output_truncated=False,
        )
    return item.ending if item.success else replace(item.ending, exit_code=None, signal=None)


def _ended(item: ResultItem, now: Instant) -> ResultItem:
    assert item.ending is not None
    return replace(item, ending=replace(item.ending, finished_wall_us=max(now.wall_us, item.started_wall_us)))
