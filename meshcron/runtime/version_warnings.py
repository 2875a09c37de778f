"""Finds the machines that keep the cluster from completing an upgrade, for `meshcron status` and `meshcron doctor`."""

from __future__ import annotations

from meshcron.core.agent import Agent
from meshcron.domain import versions
from meshcron.domain.model import Instant
from meshcron.errors import Diagnostic


def held_back(agent: Agent, now: Instant) -> Diagnostic:
    """Return a warning about the members that hold the protocol back. Refused members have their own warning."""
    shared, newest = agent.shared, agent.shared.settings.protocol_schema.protocol
    if agent.protocol >= newest or not agent.is_replica:  # only replicas store the members' versions
        return Diagnostic()
    members = sorted(agent.roster(), key=lambda member: member.name)
    members = [member for member in members if not (member.leaving or shared.descriptions.is_refused(member.node_id))]
    old = [
        versions.Reported(member.name, protocol, agent.is_heard(member.node_id, now))
        for member in members
        # A member of unknown version may be about to send its first heartbeat.
        if (protocol := shared.reported_protocol(member.node_id)) < newest
        and (protocol or member.node_id in agent.ring.failed)
    ]
    if old:
        return versions.held_back_warning(old)
    if not agent.state.jobs or now.boot_us - agent.ring.started_boot_us < shared.settings.timing.agreed_us:
        return Diagnostic()
    offline = (member for member in members if member.node_id in agent.ring.failed)
    untried = [member.name for member in offline if shared.descriptions.tried_protocol(member.node_id) < newest]
    return versions.untried_warning(untried) if untried else Diagnostic()
