"""What the tests of overdue jobs share: a job that runs every minute, its receivers, and its status."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.acknowledgment import Acknowledgment
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from meshcron.service.health.status import Statuses
from meshcron.service.seen import with_seen

MINUTELY = "0 * * * * *"
DEADLINE = {"start_deadline_us": 20 * SECOND_US}


def with_receivers(lab):
    lab.advance(1)
    for name, kind in (("hook", "webhook"), ("ping", "ping")):
        body = msgspec.json.encode(Receiver(kind=kind, to="http://localhost/")).decode()
        assert isinstance(lab.ask(commands.PutResource(Resource("receiver", name, body))), Resource)
    return lab


def status_of(lab):
    state = lab.agent.state
    return Statuses(state, [], lab.agent.clock.wall_us(lab.now())).of(state.named("job"))


def sent(lab, receiver="hook"):
    return [
        (at, "overdue" if one.status == "overdue" else one.event)
        for at, message in lab.notified
        for one in message.notices
        if message.receiver == receiver
    ]


def events(lab, receiver="hook"):
    return [event for _, event in sent(lab, receiver)]


def end_runs(lab, *minutes, code=0):
    """Let the runs of these minutes end after a second."""
    for minute in minutes:
        lab.advance_to(60 * minute + 1)
        assert lab.running
        lab.end_all(code)


def edit(lab, **changes):
    assert isinstance(lab.ask(commands.PutJob(replace(lab.view().job, **changes))), commands.JobResponse)


def acknowledge(lab):
    mark = Acknowledgment("", "anna", 0, 0, index=lab.agent.state.applied.index)
    edit(lab, metadata=with_seen(lab.view().job, mark).metadata)


def hang(lab, **fields):
    """Create a job whose first run succeeds, and whose second run, at second 120, never ends."""
    lab.put("job", MINUTELY, concurrency="forbid", **DEADLINE | fields)
    end_runs(lab, 1)


def kill(lab, execution_id):
    lab.ask(commands.StopRun(lab.agent.state.open[execution_id].run_id))
    lab.end(execution_id, None, signal=15)
