"""The warning that a job wakes a voter. The API and `doctor` both give it."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

SET_THE_KEY = 'on that machine, run "meshcron config set sometimes_offline true" and restart the agent'
KEEP_ONE_ON = "keep a machine without sometimes_offline running, so that it gets the votes"


class Machine(NamedTuple):
    name: str
    is_target: bool
    """Whether it has the job's tags."""
    is_voter: bool
    can_vote: bool
    is_sometimes_offline: bool


def woken_voters(needs: Collection[str], machines: Collection[Machine]) -> dict[str, str]:
    """The voters that a job with `wake` expects to be off, by name, each with the remedy.

    A job that needs other machines wakes those. A job for all machines singles out none. The last machine that is
    always on is left out, because it must keep its vote.
    """
    targets = [machine.name for machine in machines if machine.is_target]
    woken = needs or (targets if len(targets) < len(machines) else ())
    always_on = [machine.name for machine in machines if machine.can_vote and not machine.is_sometimes_offline]
    voters = (
        machine
        for machine in sorted(machines)
        if machine.name in woken and machine.is_voter and [machine.name] != always_on
    )
    return {voter.name: KEEP_ONE_ON if voter.is_sometimes_offline else SET_THE_KEY for voter in voters}


def message(job: str, voter: str) -> str:
    """Build the warning, without the remedy."""
    return f'"{job}" wakes {voter}, which is a voter. If too many voters are off, it cannot run and no machine is woken'
