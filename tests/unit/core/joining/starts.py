"""The profile that an agent presents after a start, for the tests of joining."""

from __future__ import annotations

from meshcron.formats.messages import Endpoint, Profile


def start(number: int, start_id: str, node_id: str = "other") -> Profile:
    return Profile(
        node_id=node_id,
        name="one",
        public_key="",
        endpoint=Endpoint("", 0, 0, 0),
        tags={},
        facts={},
        incarnation=number,
        start_id=start_id,
    )
