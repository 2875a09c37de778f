"""What a user of one agent does and sees: requests, processes with their variables, and notifications."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.run_variables import LOGICAL_TIME, logical_in, time_variable
from meshcron.service.health.status import Statuses
from meshcron.text.times import instant_text
from tests.unit.core.catalog.health.overdue_lab import with_receivers
from tests.unit.core.disk import START_WALL_US, second
from tests.unit.core.lab import Lab


def at(n):
    """The schedule of a job that runs once, at second `n` of the scenario."""
    return f"@at {instant_text(second(n))}"


def minutely(n):
    """The schedule of a job that runs at second `n` of each minute. A minute stands for a day."""
    return f"{n} * * * * *"


class Desk(Lab):
    """An agent with a receiver. Second 0 is 2027-01-15 08:00:00 UTC."""

    def __init__(self, **options):
        super().__init__(**options)
        with_receivers(self.start())

    def edit(self, name="job", **changes):
        return self.ask(commands.PutJob(replace(self.view(name).job, **changes)))

    def repeat(self, n, name="job", **env):
        """Ask for a run for second `n`, and return the response or the error."""
        return self.ask(commands.RunJob(name, env | time_variable(second(n))))

    def processes(self, name="job"):
        return [one for one in self.launches.values() if one.env["MESHCRON_JOB"] == name]

    def times(self, name="job"):
        """The logical time of each process of a job, in seconds."""
        return [(logical_in(one.env) - START_WALL_US) // SECOND_US for one in self.processes(name)]

    def texts(self, name="job"):
        return [one.env.get(LOGICAL_TIME) for one in self.processes(name)]

    def finish(self, name="job", code=0, *, at=None):
        """End the oldest running process of a job, at second `at` or now."""
        if at is not None:
            self.advance_to(at)
        self.end(next(one.execution_id for one in self.processes(name) if one.execution_id in self.running), code)
        self.advance(0.1)

    def succeed_until(self, n):
        """Let every process succeed within a second."""
        while self.now().wall_us < second(n):
            self.advance(0.5)
            self.end_all()

    def exists(self, name="job"):
        return self.agent.state.named(name) is not None

    def needs_attention(self, name="job"):
        state = self.agent.state
        return Statuses(state, [], self.agent.clock.wall_us(self.now())).of(state.named(name)).needs_attention

    def events(self, name="job"):
        notices = (one for _, message in self.notified if message.receiver == "hook" for one in message.notices)
        return [one.event for one in notices if one.job == name]
