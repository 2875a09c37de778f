"""The event by which an agent learns of a recovery that it must follow."""

from __future__ import annotations

from meshcron.core import events
from meshcron.core.agent import Agent
from meshcron.domain.constants import DAY_US
from meshcron.domain.model import Instant
from meshcron.formats.continuity import Age
from meshcron.formats.messages import Refused


def news_of_recovery(agent: Agent, generation: int, now: Instant) -> events.JoinResponded:
    """Return a response from a generation that began a day ago, when the agent's cluster had no leader."""
    age = Age(DAY_US, now.wall_us, data_cluster_us=0)
    refusal = Refused("its cluster was recovered without it", cluster=agent.cluster, generation=generation, age=age)
    return events.JoinResponded("192.0.2.9", 8948, refusal)
