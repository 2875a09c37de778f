"""Decides whether a process that has exited was successful, and words the reason."""

from __future__ import annotations

from meshcron.core.events import ProcessEnded
from meshcron.domain.model import Spec
from meshcron.domain.reasons import MACHINE_RESTARTED
from meshcron.text.durations import spaced

NOT_SEARCHED = "the search for fail_on_output did not finish (was it killed, or is the disk full?)"


def why_failed(spec: Spec, event: ProcessEnded) -> str:
    """The reason to store for a process that has failed; "" if it has succeeded."""
    code, signal = event.ending.exit_code, event.ending.signal
    if code not in spec.success_exit_codes or event.why == MACHINE_RESTARTED:  # a script's trap may exit with 0
        return event.why or (f"exit code {code}" if signal is None else f"killed by signal {signal}")
    if not spec.fail_on_output or event.output_problem == "":
        return ""
    return f"exit code {code}, but {event.output_problem or NOT_SEARCHED}"


def timed_out(timeout_us: int) -> str:
    """Return the stored reason of a timeout."""
    return f"it exceeded its timeout of {spaced(timeout_us)}"


def with_overrun(failure: str, event: ProcessEnded, started_wall_us: int, timeout_us: int) -> str:
    """Add to the reason that a process ran past its timeout and ended, without an agent or a watchdog to stop it."""
    if not event.started_wall_us or not 0 < timeout_us < event.ending.finished_wall_us - started_wall_us:
        return failure
    overrun = f"{timed_out(timeout_us)} while the agent was down"
    return f"{failure}; {overrun}" if failure else overrun
