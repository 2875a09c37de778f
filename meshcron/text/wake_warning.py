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
    targets = [one.name for one in machines if one.is_target]
    woken = needs or (targets if len(targets) < len(machines) else ())
    always_on = [one.name for one in machines if one.can_vote and not one.is_sometimes_offline]
    voters = (one for one in sorted(machines) if one.name in woken and one.is_voter and [one.name] != always_on)
    return {one.name: KEEP_ONE_ON if one.is_sometimes_offline else SET_THE_KEY for one in voters}


def message(job: str, voter: str) -> str:
    """Build the warning, without the remedy."""
    return f'"{job}" wakes {voter}, which is a voter. If too many voters are off, it cannot run and no machine is woken'
