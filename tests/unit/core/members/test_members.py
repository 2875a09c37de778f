"""What an agent concludes from a member list that is newer than its own log."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.members.members import KnownMembers
from meshcron.formats.ledger_messages import Fence
from tests.unit.core.disk import NODE
from tests.unit.core.lab import Lab

OTHER = "b" * 32


@pytest.mark.parametrize(("can_vote", "voters"), [(False, {OTHER}), (True, {NODE})])
def test_a_voter_that_has_become_a_worker_stops_campaigning_although_its_log_lacks_the_change(can_vote, voters):
    """A worker gets no more log entries. An agent that is still eligible to vote waits for the entry instead."""
    agent = Lab().start().agent
    known = KnownMembers(
        replace(agent.shared.settings, can_vote=can_vote), agent.state, agent.ledger, agent.shared.ring
    )
    news = known.our_news(Fence())
    [own] = news.members
    members = replace(own, voter=False, can_vote=can_vote), replace(own, node_id=OTHER, name="two", number=2)
    known.take_news(replace(news, roster_index=news.roster_index + 1, members=members))
    assert (agent.ledger.voters, agent.ledger.votes) == (voters, can_vote)
