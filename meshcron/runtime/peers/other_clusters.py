"""Warns when an agent is alone in its cluster and sees another cluster on its network.

Most likely the agent was meant to join that cluster, but its cluster key is missing or wrong.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import structlog

from meshcron.core.agent import Agent
from meshcron.runtime.tasks import next_check

LOOK_SECONDS = 1.0
"""How often the agent checks for another cluster."""

SHOW_KEY = "`meshcron key show --secret` prints the right key there"

log = structlog.get_logger("meshcron")


class Strangers(Protocol):
    """The methods of `Mesh` that tell whether agents with another cluster key are nearby."""

    def strangers(self) -> Sequence[str]: ...
    def key_is_refused(self) -> bool: ...


class OtherClusters:
    """Warns the operator about other clusters on the network."""

    def __init__(self, agent: Agent, network: Strangers, key_from: str) -> None:
        """`key_from` is the file or environment variable from which this agent's cluster key was read."""
        self._agent = agent
        self._network = network
        self._key_from = key_from

    def warning(self) -> str:
        """Return a warning that explains how to join the other cluster, or "" if there is no other cluster.

        The result is also "" if this agent's cluster has other members, because two clusters are then intended.
        """
        is_alone = bool(self._agent.cluster) and len(self._agent.roster()) == 1
        strangers = self._network.strangers() if is_alone else ()
        if not strangers:
            return ""
        return (
            f"another cluster is on this network (at {strangers[0]}), and this agent is alone in its own. To join the "
            'other one, run "meshcron invite" there and "meshcron join CODE" here. '
            f"Or put its key into {self._key_from} and start this agent again; {SHOW_KEY}"
        )

    def _is_newcomer(self) -> bool:
        """Whether this agent has never been in a cluster.

        Only such an agent stops when its key is rejected. For a member the rejection may be temporary, because members
        switch to a new cluster key one after the other.
        """
        return not (self._agent.cluster or self._agent.remembers)

    async def watch(self, halt: Callable[[str], None]) -> None:
        """Check periodically for another cluster, and log one warning when there is one.

        Calls `halt` instead if this agent has never been in a cluster and all agents listed in `--join` reject its key.
        """
        while True:
            if self._is_newcomer() and self._network.key_is_refused():
                halt(f"--join: the agent there does not accept the key from {self._key_from}; {SHOW_KEY}")
                return
            if warning := self.warning():
                log.warning(warning)
                return
            await next_check(LOOK_SECONDS)
