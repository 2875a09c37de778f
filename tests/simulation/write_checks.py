"""Invariant 14: an agent that has acknowledged a write shows it in all later reads."""

from __future__ import annotations

from typing import TYPE_CHECKING

from meshcron.domain import commands
from meshcron.domain.model import Member

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.host import Host


class WriteChecks:
    """Compares the responses to clients with the state of the agents that gave them."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self.acknowledged: dict[tuple[str, int], int] = {}
        """The newest acknowledged revision of each job."""
        self.leavers: set[tuple[str, int | None]] = set()
        """Members whose removal was acknowledged, as `_removal_key` describes them."""
        self.answered: dict[tuple[str, int, str], int] = {}
        """The index that each agent had applied when it made its last response, by cluster, generation and node id. A
        client that got the response must never read an older state from that agent."""
        self.made_from: dict[str, int] = {}
        """The applied index when each response was made, by call id. The response is sent once that index is durable;
        entries applied meanwhile may still be lost."""

    def check_answer(self, host: Host, call_id: str, outcome: object) -> None:
        """14: an agent that acknowledges a write shows it in all later reads."""
        assert host.is_up
        if isinstance(outcome, Exception):
            return
        agent = host.agent
        self.answered[agent.cluster, agent.generation, host.node_id] = self.made_from[call_id]
        is_tagged = isinstance(self._world.asked.get(call_id), commands.AssignTags)
        going = {self._removal_key(outcome)} if isinstance(outcome, Member) and not is_tagged else set()
        self.leavers |= going
        self.check_pause_and_removals(host, call_id, going)
        if not isinstance(outcome, commands.JobResponse) or outcome.view.job.name in self._world.deletable:
            return
        uid, revision = outcome.view.uid, outcome.view.revision
        held = agent.state.jobs.get(uid)
        if held is None and outcome.view.job.ephemeral:
            return  # its run has ended before the response was sent
        assert held is not None, f"14: {host.name} says that job {outcome.view.job.name} is written"
        assert held.revision >= revision, f"14: {host.name} says that revision {revision} is written"
        key = outcome.view.job.name, uid
        self.acknowledged[key] = max(revision, self.acknowledged.get(key, 0))

    def _removal_key(self, member: Member) -> tuple[str, int | None]:
        """Return the node id and the member number that a removal ends. None means every number.

        An agent that has not learned of its admission is still a new agent with the key. It keeps sending join
        requests, and may be admitted again under a new number.
        """
        host = self._world.by_node(member.node_id)
        is_joining = host is not None and host.is_up and not host.agent.runner.fencing.cluster
        return member.node_id, member.number if is_joining else None

    def check_pause_and_removals(self, host: Host, call_id: str, going: set[tuple[str, int | None]]) -> None:
        """14: acknowledged removals are in the state, and so is an acknowledged pause unless another was requested."""
        state, asked = host.agent.state, self._world.asked.get(call_id)
        if isinstance(asked, commands.SetPaused) and call_id == self._world.pausing and not asked.tag:
            assert state.paused == asked.paused, f"14: {host.name} says that paused={asked.paused} is written"
        staying = (one for one in state.members.values() if not one.leaving)
        stay = [one.name for one in staying if going & {(one.node_id, one.number), (one.node_id, None)}]
        assert not stay, f"14: {host.name} says that {stay} are on their way out"

    def check_read(self, host: Host) -> None:
        """14: an agent's state includes every write that it has acknowledged, even after a restart. The check is off
        once a disk was rolled back, because such an agent cannot be trusted."""
        agent = host.agent
        least = self.answered.get((agent.cluster, agent.generation, host.node_id), 0)
        here = agent.state.applied.index
        assert here >= least or self._world.rolled_back, f"14: {host.name} reads {here}, and has answered for {least}"
