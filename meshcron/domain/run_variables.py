"""The variables that belong to one run, as opposed to its job. They travel to its retries, and some to its children.

One of them is the time for which a run was requested. `scheduled_wall_us` cannot hold that time, because deadlines and
catch-up depend on it.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Protocol

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Job

SCHEDULED_AT = "MESHCRON_SCHEDULED_AT"

PARENT_NODES = "MESHCRON_PARENT_NODES"
"""In the record of an `on_parent` child that was never triggered: the node ids of its machines. No process gets it."""

Variables = Mapping[str, str] | None


class Run(Protocol):
    """An execution or a waiting run."""

    @property
    def env(self) -> Variables: ...
    @property
    def scheduled_wall_us(self) -> int: ...


def time_variable(wall_us: int) -> dict[str, str]:
    """The variable that gives a process its time."""
    return {SCHEDULED_AT: datetime.fromtimestamp(wall_us // SECOND_US, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")}


def as_of_us(env: Variables) -> int:
    """The time for which a run or its ancestor was requested; 0 = none was. Since protocol 8."""
    return int(datetime.fromisoformat(env[SCHEDULED_AT]).timestamp()) * SECOND_US if env and SCHEDULED_AT in env else 0


def whole_second_us(wall_us: int) -> int:
    """A time as precise as its variable."""
    return wall_us - wall_us % SECOND_US


def time_of(run: Run) -> int:
    """The time that a run processes. For a record of several times, this is the last."""
    until_us = run.until_wall_us if isinstance(run, Execution) else 0
    return as_of_us(run.env) or whole_second_us(max(run.scheduled_wall_us, until_us))


def given(env: Variables) -> dict[str, str]:
    """The variables that a user has given, without those that meshcron has set."""
    return {name: value for name, value in (env or {}).items() if not name.startswith("MESHCRON_")}


def inheritable(env: Variables) -> dict[str, str]:
    """The variables of a run that a child job may get."""
    return given(env) | ({SCHEDULED_AT: env[SCHEDULED_AT]} if env and SCHEDULED_AT in env else {})


def inherited(child: Job, env: Variables) -> dict[str, str]:
    """The variables that a child job takes from the run of its parent."""
    names = {SCHEDULED_AT, *((child.inherit_parameters and child.parameters) or ())}
    return {name: value for name, value in (env or {}).items() if name in names}
