"""Finds the last success of a job on one machine, for the web page and for notifications."""

from __future__ import annotations

import structlog
from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import Status
from meshcron.domain.notices import Message, Notice, no_success
from meshcron.errors import UnknownExecution, UnknownJob
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes

log = structlog.get_logger("meshcron")

PAGE_ROWS = 10
"""How many successes are read to find one of another run. Retries can put several of one run on a machine."""


class LastSuccess(Struct, frozen=True):
    """The last success of a job before one of its runs."""

    agent: str
    """The machine of the success; "" = any."""
    wall_us: int = 0
    """When it ended; 0 = none was found."""
    run_id: str = ""
    """The id of its run; "" = the record is gone."""
    is_never: bool = False
    """None was found, and no success has been pruned from the history."""

    @property
    def instead(self) -> str:
        """What to show if none was found."""
        return no_success(is_never=self.is_never)


def last_success(service: Service, attrs: JobAttributes, agent: str, run_id: str, due_us: int) -> LastSuccess:
    """The last success on a machine ("" = any) before the run that was due at `due_us`."""
    successes: dict[str, object] = {"uid": attrs.uid, "status": Status.SUCCESS, "live": True}
    earlier = successes | {"until_wall_us": due_us} | ({"agent": agent} if agent else {})
    complete_from = service.tables.complete_from(attrs.uid)
    for execution in service.history(filters=earlier, limit=PAGE_ROWS):
        if execution.run_id != run_id and execution.index >= complete_from:  # else later successes may have been pruned
            return LastSuccess(agent, execution.finished_wall_us or execution.until_wall_us, execution.run_id)
    if not service.tables.has_pruned_successes(attrs.uid):
        return LastSuccess(agent, is_never=True)
    if attrs.last_success_wall_us < due_us and not service.history(filters=successes, limit=1):
        return LastSuccess("", attrs.last_success_wall_us)  # only the job's counters remember it
    return LastSuccess(agent)


def with_last_successes(service: Service, message: Message) -> Message:
    """A message whose notices name the last success on their machine. The catalog only knows that of the whole job."""
    return replace(message, notices=tuple(_completed(service, notice) for notice in message.notices))


def _completed(service: Service, notice: Notice) -> Notice:
    if not notice.execution_id:
        return notice
    try:
        return _looked_up(service, notice)
    except UnknownJob, UnknownExecution:
        pass  # deleted or pruned meanwhile
    except Exception:  # a database that cannot be read must not stop the alert
        log.exception("the last success cannot be read", job=notice.job)
    return replace(notice, last_success_wall_us=0)  # the stored one may belong to another machine of the same run


def _looked_up(service: Service, notice: Notice) -> Notice:
    execution, attrs = service.execution(notice.job, notice.execution_id), service.catalog.named(notice.job)
    if attrs is None:
        raise UnknownJob(notice.job)
    found = last_success(service, attrs, notice.agent, notice.run_id, execution.scheduled_wall_us)
    return replace(
        notice, last_success_wall_us=found.wall_us, last_success_agent=found.agent, never_succeeded=found.is_never
    )
