"""The warning that a job wakes a voter. The API and `doctor` both give it."""

from __future__ import annotations

from collections.abc import Collection

REMEDY = 'on that machine, run "meshcron config set sometimes_offline true" and restart the agent'


def woken_voters(needs: Collection[str], targets: Collection[str], members: int, voters: Collection[str]) -> list[str]:
    """The names of the voters that a job with `wake` expects to be off. `targets` are the machines with its tags.

    A job that needs other machines wakes those. A job for all `members` singles out no machine.
    """
    woken = needs or (targets if len(targets) < members else ())
    return sorted(name for name in woken if name in voters)


def message(job: str, voter: str) -> str:
    """Build the warning, without REMEDY."""
    return f'"{job}" wakes {voter}, which is a voter. If too many voters are off, no job runs and no machine is woken'
