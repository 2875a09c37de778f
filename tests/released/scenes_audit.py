"""A simulated scenario for the audit log. Its records are not among the rows of `sample.effects`."""

from __future__ import annotations

from meshcron.domain import commands
from meshcron.domain.model import Job
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import ask, led
from tests.simulation.standalone_scenes import Site

ACTOR = "deploy@10.0.0.9 via one"


def ephemeral_records():
    """A program creates an ordinary job. Then it creates, edits and deletes an ephemeral job."""
    world = Site().world
    for name, retries in (("kept", 0), ("once", 0), ("once", 1)):
        job = Job(name=name, schedule="@manually", command="true", retries=retries, ephemeral=name == "once")
        ask(world, commands.PutJob(job, actor=ACTOR))
    ask(world, commands.DeleteJob("once", actor=ACTOR))
    return whole_log(led(world))
