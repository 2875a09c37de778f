"""A sample receiver and a sample profile, for the tests of the core."""

from __future__ import annotations

from typing import Any

import msgspec

from meshcron.domain.commands import PutResource
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from meshcron.formats.messages import Endpoint, Profile
from meshcron.formats.protocol import PROTOCOL
from tests.unit.core.lab import Lab


def receiver(lab: Lab, name: str = "ops", *, has_new_connection: bool = False, **fields: Any) -> None:
    """Store a receiver, by default a webhook."""
    one = Receiver(**{"kind": "webhook", "to": "http://localhost/", **fields})
    resource = Resource("receiver", name, msgspec.json.encode(one).decode())
    response = lab.ask(PutResource(resource, has_new_connection=has_new_connection))
    assert isinstance(response, Resource), response


def profile(name: str, node_id: str) -> Profile:
    return Profile(
        node_id=node_id,
        name=name,
        public_key=name,
        endpoint=Endpoint("", 0, 0, 0),
        tags={},
        facts={},
        incarnation=1,
        protocol=PROTOCOL,
    )
