"""The invariants of the messages that agents send and obey: 2, 8, 9 and 15."""

from __future__ import annotations

from typing import TYPE_CHECKING

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.core.catalog import members
from meshcron.core.catalog.members import HOLD_DOWN_MAX_US
from meshcron.core.effects import Effect
from meshcron.core.events import Event
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.formats import ledger_messages, messages
from meshcron.formats.rows import SeenRow
from tests.fits import assert_fits
from tests.simulation.log_checks import durable_index

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.host import Host


class MessageChecks:
    """Checks each message against the disk and the state of its sender, and that outdated orders have no effect."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self.taken_over: dict[str, int] = {}
        """By cluster: when the last hand-over was decided for which a TakeOver was sent."""
        self.votes: dict[tuple[str, str, int], str] = {}
        """The candidate that each voter voted for, by cluster, voter and term. A restart must not change it."""

    def check_message(self, source: Host, to: str, message: messages.Message) -> None:
        """Check that a message is true, claims only what is durable, and is not too large."""
        agent = source.agent
        assert_fits(message)
        assert agent is not None
        match message:
            case ledger_messages.Vote():
                self._vote(source, message.term, source.node_id)
            case ledger_messages.VoteReply(granted=True):
                self._vote(source, message.term, to)
            case ledger_messages.Appended(ok=True):
                held = max(durable_index(source.disk), source.disk.left.get(message.term, 0))
                assert message.match_index <= held, f"{source.name} acknowledges {message.match_index}, holds {held}"
            case messages.RunAck():
                taken = {ack.execution_id for ack in message.acks if ack.state == "accepted"}
                assert taken <= source.disk.taken, f"{source.name} accepts before it is written down"
            case ledger_messages.TakeOver():
                self._check_hand_over(agent, source.node_id)
            case messages.Run():
                for order in message.orders:
                    assert order.execution_id in self._world.intended, (
                        f"8: {order.execution_id} is ordered before its commit"
                    )
            case _:
                pass

    @staticmethod
    def check_published(message: messages.Message) -> None:
        """Check that published orders reveal only ids and times, even to a subscriber of every topic."""
        if isinstance(message, messages.Run):
            names = {name for order in message.orders for name in order.env or ()}
            assert names <= {"MESHCRON_WOKEN", "MESHCRON_LOGICAL_TIME"}, "a run's parameters are published"
            assert not message.specs, "a job's command is published"

    def _check_hand_over(self, agent: Agent, leader: str) -> None:
        """15: each hand-over has its own entry and respects the hold-down, unless the leader must step down."""
        member = agent.state.member_of(leader)
        if member is None or member.leaving or not member.can_vote or not agent._settings.can_vote:
            return
        if any(host.node_id == leader and SOMETIMES_OFFLINE in host.facts for host in self._world.hosts):
            return
        if len(agent.ledger.voters) == 2 and self._is_closed_to_other_voter(agent, leader):
            return
        at_us, last_us = agent.state.hand_over[0], self.taken_over.get(agent.cluster, -HOLD_DOWN_MAX_US)
        assert at_us, "15: an heir is told, and nothing was decided"
        assert at_us >= last_us + members.HOLD_DOWN_US, "15: heirs are told twice within a hold-down"
        self.taken_over[agent.cluster] = at_us

    @staticmethod
    def _is_closed_to_other_voter(agent: Agent, leader: str) -> bool:
        """Whether the other voter reports that it cannot connect to the leader, which must not keep the last vote."""
        (other,) = agent.ledger.voters - {leader}
        beat = agent.ring.beat_of(other)
        return beat is not None and leader in (beat.indirect or ())

    def _vote(self, source: Host, term: int, to: str) -> None:
        assert source.is_up
        voted = self.votes.setdefault((source.agent.cluster, source.node_id, term), to)
        assert voted == to, f"2: {source.name} votes twice in term {term}"
        ballot = source.disk.ballot
        durable = ballot.term > term or (ballot.term == term and ballot.voted_for == to)
        assert durable, f"2: {source.name} votes in term {term} before the vote is durable"

    @staticmethod
    def check_fence(event: Event, fence: ledger_messages.Fence, wanted: list[Effect]) -> None:
        """9: an order of an old leader changes nothing: no execution is accepted, stopped or killed."""
        if not isinstance(event, events.MessageReceived):
            return
        if not isinstance(event.message, messages.Run | messages.Stop) or event.message.fence >= fence:
            return
        written = [row for one in wanted if isinstance(one, effects.Persist) for row in one.rows]
        fencing = [one for one in (*written, *wanted) if isinstance(one, SeenRow | effects.SignalProcess)]
        assert not fencing, f"9: an order of {event.message.fence} is obeyed"
