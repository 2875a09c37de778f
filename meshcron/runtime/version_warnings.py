"""Finds the machines that keep the cluster from completing an upgrade, for `meshcron status` and `meshcron doctor`."""

from __future__ import annotations

from meshcron.core.agent import Agent
from meshcron.domain import versions
from meshcron.domain.model import Instant


def held_back(agent: Agent, now: Instant) -> str:
    """Return a warning about the members that hold the protocol back, or "". Refused members have their own warning."""
    shared, newest = agent.shared, agent.shared.settings.protocol_schema.unasked
    if agent.protocol >= newest or not agent.is_replica:  # only replicas store the members' versions
        return ""
    members = sorted(agent.roster(), key=lambda one: one.name)
    members = [one for one in members if not (one.leaving or shared.descriptions.is_refused(one.node_id))]
    old = [
        versions.Reported(one.name, protocol, agent.is_heard(one.node_id, now))
        for one in members
        # A member of unknown version may be about to send its first heartbeat.
        if (protocol := shared.reported_protocol(one.node_id)) < newest
        and (protocol or one.node_id in agent.ring.failed)
    ]
    if old:
        return versions.held_back_warning(old)
    if not agent.state.jobs or now.boot_us - agent.ring.started_boot_us < shared.settings.timing.agreed_us:
        return ""
    offline = (one for one in members if one.node_id in agent.ring.failed)
    untried = [one.name for one in offline if shared.descriptions.tried_protocol(one.node_id) < newest]
    return versions.untried_warning(untried) if untried else ""
