"""Which machines can lead a cluster, and how many of them may fail. `doctor` and the web pages report it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol


class Machine(Protocol):
    """A member of the cluster, in any of its descriptions."""

    @property
    def voter(self) -> bool: ...
    @property
    def can_vote(self) -> bool: ...


def possible_leaders[M: Machine](machines: Iterable[M], *, on_etcd: bool) -> list[M]:
    """The machines that can be elected, online or not: the voters, or on etcd all machines except the workers."""
    if on_etcd:
        return [machine for machine in machines if machine.can_vote]
    return [machine for machine in machines if machine.voter]


def tolerated_losses(online: int, total: int, *, on_etcd: bool) -> int:
    """How many more possible leaders may fail, if `online` of `total` are online. It is negative if too few are.

    With four of five voters online it is one, because a majority is three.
    """
    if on_etcd:
        return online - 1  # etcd has its own majority, so one agent is enough
    majority = total // 2 + 1
    return online - majority
