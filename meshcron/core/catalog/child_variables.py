"""Builds the variables that a child job gets from the run of its parent."""

from __future__ import annotations

from meshcron.domain.model import Job, Status
from meshcron.domain.run_variables import PARENT, PARENT_NODES, PARENT_RUN, inherited
from meshcron.formats.pending import Progress


def node_ids_of(run: Progress) -> str:
    """Return the machines on which a run has ended, separated by spaces."""
    assert run.last is not None
    return " ".join(dict.fromkeys(run.node_ids or [run.last.node_id]))


def skip_env(child: Job, parent: Job, run: Progress) -> dict[str, str]:
    """Return what the record of a child that does not start must keep, so that a user can repeat it."""
    return child_env(child, parent, run) | ({PARENT_NODES: node_ids_of(run)} if child.on_parent else {})


def child_env(child: Job, parent: Job, run: Progress) -> dict[str, str]:
    """Return the variables that describe the parent's run to a child job, and those that the child inherits.

    If the parent's last execution succeeded but the run failed on another machine, the exit code is left empty, because
    the failing code is no longer known.
    """
    final = run.last
    assert final is not None
    elsewhere = run.is_failure and final.status is Status.SUCCESS
    code = "" if elsewhere or final.exit_code is None else str(final.exit_code)
    status = Status.FAILED if elsewhere else final.status
    return parent_variables(parent, status, code, final.run_id) | inherited(child, run.env)


def parent_variables(parent: Job, status: Status, exit_code: str, run_id: str) -> dict[str, str]:
    """Return the variables `MESHCRON_PARENT*`."""
    return {
        PARENT: parent.name,
        "MESHCRON_PARENT_STATUS": status.value,
        "MESHCRON_PARENT_EXIT_CODE": exit_code,
        PARENT_RUN: run_id,
    }
