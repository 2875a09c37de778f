"""Finds the typos in a stored story. A step with a wrong name or time does nothing, so its story would pass."""

from __future__ import annotations

from meshcron.domain.job_fields import ALL_FIELDS
from tests.simulation.outcomes.bodies import FIELDS
from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.story import Story, names_in

JOB_OPTIONS = {*ALL_FIELDS, *FIELDS, "lasts"}
MACHINE_OPTIONS = {"role", "container", "sometimes_offline", "worker"}

LAST_STEP = 2 * PERIODS * PERIOD


def typos(story: Story) -> list[str]:
    """Return the options, names and times that mean nothing."""
    roles = {"web", "db", *(str(one.get("role")) for one in story.machines.values())}
    names = {*story.jobs, *story.machines, *roles, *(f"role={one}" for one in roles), "leader"}
    found = [key for one in story.machines.values() for key in one if key not in MACHINE_OPTIONS]
    for options in story.jobs.values():
        found += [key for key in options if key not in JOB_OPTIONS]
        found += [name for key in ("on", "needs", "parents") for name in names_in(options, key) if name not in names]
    for step in story.steps:
        found += [one for one in step.arguments if isinstance(one, str) and one not in names]
        found += [] if 0 <= step.at < LAST_STEP else [str(step)]
    return found
