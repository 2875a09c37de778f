"""A small home for scenarios, in which invariants 39 and 40 are checked."""

from __future__ import annotations

from contextlib import contextmanager

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from tests.simulation.health_home import Home
from tests.simulation.health_seeds import short_times

BACKUP = Job(name="backup", schedule="*/10 * * * * *", command="work", start_deadline_us=8 * SECOND_US)


@contextmanager
def home_with(*, is_alone=False, **options):
    """Yield a Home with one server and one job, seven seconds before a tick. It checks the invariants while it runs."""
    with short_times(0):
        home = Home(0, servers=1, is_alone=is_alone)
        home.add(replace(BACKUP, **options))
        yield home


def status(home):
    return home.status("backup").status
