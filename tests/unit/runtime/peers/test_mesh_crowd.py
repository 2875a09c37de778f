"""Which connections of a large cluster are pinged and retried less often, and which agents get more CPU time."""

from __future__ import annotations

import pytest

from meshcron.core.effects import Connect
from meshcron.formats.messages import Endpoint, MemberInfo
from meshcron.net.transport import Transport
from meshcron.runtime.processes.host.agent_limits import VOTER_STEPS
from tests.unit.runtime.mesh_stage import unopened_mesh


@pytest.mark.parametrize(
    ("size", "is_voter", "unchanged", "priorities"),
    [(16, True, 15, []), (16, False, 15, []), (17, True, 2, [VOTER_STEPS]), (17, False, 0, [])],
)
def test_above_16_members_only_the_connections_between_voters_keep_their_timeouts(
    tmp_path, monkeypatch, size, is_voter, unchanged, priorities
):
    """The first two of the other members vote."""
    peers, raised = [], []
    monkeypatch.setattr(Transport, "set_peers", lambda _, wanted: peers.extend(wanted))
    monkeypatch.setattr("meshcron.runtime.peers.mesh.raise_priority", raised.append)
    endpoint, names = Endpoint("192.0.2.7", 1, 2, 3), [f"pc{number}" for number in range(1, size)]
    members = tuple(
        MemberInfo(node_id=name, name=name, number=at + 1, public_key=f"{at:040}", voter=voter, endpoint=endpoint)
        for at, name in enumerate(["me", *names])
        for voter in [at <= 2 if at else is_voter]
    )
    unopened_mesh(tmp_path).connect(Connect("c" * 32, 0, members, frozenset(names)))
    dialled = [one for one in peers if one.dialled]
    assert [one.node_id for one in dialled] == names
    assert ([one.node_id for one in dialled if not one.in_crowd], raised) == (names[:unchanged], priorities)
