"""Which join requests an agent accepts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.leader.member_changes import MEMBER_TEXT_MAX
from meshcron.formats.messages import Endpoint, Hello, Profile, Refused, Wait
from meshcron.formats.protocol import PROTOCOL
from tests.unit.core.disk import TOKEN
from tests.unit.core.lab import Lab

NEWCOMER = Profile(
    node_id="b" * 32,
    name="another",
    public_key="k" * 40,
    endpoint=Endpoint("", 0, 0, 0),
    tags={},
    facts={},
    incarnation=1,
    protocol=PROTOCOL,
)

LONG = "x" * 300_000


def test_a_new_agent_with_a_name_of_the_maximum_length_is_admitted() -> None:
    lab = Lab().start()
    hello = Hello(replace(NEWCOMER, name="x" * MEMBER_TEXT_MAX), "", 0, token=TOKEN)
    assert isinstance(lab.agent.answer(hello, lab.now()), Wait)
    lab.give(events.HelloHeard(hello))
    assert [one.name for one in lab.agent.state.members.values()] == ["one", "x" * MEMBER_TEXT_MAX]


@pytest.mark.parametrize(
    "hello",
    [
        *(Hello(replace(NEWCOMER, **{field: LONG}), "", 0) for field in ("node_id", "name", "public_key")),
        Hello(NEWCOMER, "", 0, token=replace(TOKEN, sha256=LONG)),
    ],
    ids=["node_id", "name", "public_key", "token"],
)
def test_a_join_request_that_is_too_large_for_a_log_entry_is_refused(hello: Hello) -> None:
    """Only a modified agent that has the cluster key could send such a request. It must not crash the leader."""
    lab = Lab().start()
    lab.give(events.HelloHeard(hello))  # without the rule TooLarge escapes from Agent.handle, and ends the leader
    assert [one.name for one in lab.agent.state.members.values()] == ["one"]
    assert isinstance(lab.agent.answer(hello, lab.now()), Refused)
