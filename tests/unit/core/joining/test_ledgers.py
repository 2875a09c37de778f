"""Join requests of an agent on etcd."""

from __future__ import annotations

from meshcron.core.effects import SendJoinRequest
from meshcron.core.joining.clones import SUSPECTED
from meshcron.core.joining.ledgers import EtcdJoining
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats.messages import Hello, Wait
from tests.unit.core.joining.starts import start


def test_an_agent_suspected_of_being_a_clone_repeats_its_join_request_to_the_leader():
    """The leader suspects that a joining agent is a copy of another agent, and tells it to wait. The agent must keep
    asking until the leader decides, or a real clone would keep running."""
    joining, hello, leader = EtcdJoining(), Hello(start(2, "copy"), "", 0), start(1, "s", "leader")

    def repeated(seconds):
        turn = Turn(Instant(seconds * SECOND_US, 0))
        joining.repeat_if_suspected(lambda: hello, turn)
        return turn.close(0)[1]

    joining.send_requests("leader", [("host", 1)], hello, Turn(Instant(0, 0)))
    assert repeated(1) == []
    joining.note_suspicion(Wait(leader, "cluster", SUSPECTED), SECOND_US)
    assert repeated(2) == [SendJoinRequest("host", 1, hello)]
    assert repeated(2) == []
    joining.note_suspicion(Wait(leader, "cluster", "it is being admitted"), 2 * SECOND_US)
    assert repeated(3) == []
