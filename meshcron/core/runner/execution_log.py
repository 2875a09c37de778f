"""Decides what the agent's log says about an execution that has ended on this machine."""

from __future__ import annotations

from meshcron.core.effects import LogExecution
from meshcron.core.results import is_ended_by_restart, status_of
from meshcron.core.runner.specs import Specs
from meshcron.core.turn import Turn
from meshcron.domain.model import CHECK_PREFIX, Status
from meshcron.formats.messages import Order, ResultItem


def log_result(order: Order, specs: Specs, item: ResultItem, turn: Turn) -> None:
    """Log a final result.

    A skipped execution is left out, because it may still run on another machine. So is an `only_if` command, whose
    failure only means that the run waits.
    """
    if item.kind == "skipped" or order.execution_id.startswith(CHECK_PREFIX):
        return
    ending = item.ending
    turn.at_once(
        LogExecution(
            job=specs[order.digest].job if order.digest in specs else "",  # it can be erased while a result is held
            run_id=order.run_id,
            attempt=order.attempt,
            status=Status.KILLED if order.ends_at_shutdown and is_ended_by_restart(item) else status_of(item),
            exit_code=ending.exit_code if ending else None,
            signal=ending.signal if ending else None,
            duration_us=ending.finished_wall_us - item.started_wall_us if ending and item.started_wall_us else None,
        )
    )
