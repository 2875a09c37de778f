"""Which responses show that the adopted data directory of a sole voter is a copy whose cluster still runs."""

from __future__ import annotations

import asyncio

import pytest

from meshcron.core.settings import NOWHERE
from meshcron.formats.messages import GateMessage, Profile, Refused, Wait, Welcome
from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime.credentials import new_key
from meshcron.runtime.recovery import adoption, old_cluster, survivors

OURS = survivors.Held("adopted", "ours", 5, frozenset({"original"}), (1, 9), {})
GATE = ("127.0.0.1", 1)


def profile(name: str, protocol: int = PROTOCOL) -> Profile:
    return Profile(
        node_id=name, name=name, public_key="", endpoint=NOWHERE, tags={}, facts={}, incarnation=1, protocol=protocol
    )


def welcome(sender: str, leader: str, generation: int = 5, cluster: str = "ours") -> Welcome:
    return Welcome(
        profile=profile(sender), cluster=cluster, generation=generation, roster_index=1, members=(), leader=leader
    )


CASES: dict[str, tuple[list[GateMessage], int, bool]] = {
    "the original runs": ([welcome("original", "original")], PROTOCOL, True),
    "another member leads": ([welcome("two", "three")], PROTOCOL, True),
    "an election ends": ([welcome("two", "original"), welcome("two", ""), welcome("two", "two")], PROTOCOL, True),
    "the cluster was recovered": ([welcome("two", "two", generation=6)], PROTOCOL, True),
    "the cluster was upgraded": ([Refused("too old")], PROTOCOL + 1, True),
    "only one member was upgraded": ([welcome("two", "")] * 3, PROTOCOL + 1, False),
    "a member remembers the stopped voter": ([welcome("two", "original")] * 3, PROTOCOL, False),
    "an obsolete generation runs": ([welcome("two", "two", generation=4)] * 3, PROTOCOL, False),
    "another cluster runs": ([welcome("two", "two", cluster="other")] * 3, PROTOCOL, False),
}
"""The response in each round, the protocol of its sender, and whether the directory is a copy."""


@pytest.mark.parametrize("case", CASES)
def test_a_directory_is_given_up_only_if_its_cluster_runs(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    responses, protocol, is_copy = CASES[case]
    rounds = iter(responses)

    async def respond(_gate, _host, _port, hello):
        return Wait(profile("two", protocol), "ours", "") if hello.cluster == old_cluster.OUTSIDER else next(rounds)

    monkeypatch.setattr("meshcron.net.gate.Gate.request_join", respond)
    monkeypatch.setattr(adoption, "LOOK_SECONDS", 0)
    gates = asyncio.run(adoption.gates_of_led_cluster(OURS, new_key(), [GATE], None))
    assert (gates, list(rounds)) == ((GATE,) * is_copy, [])
