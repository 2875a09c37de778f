"""A mesh that binds no port and accepts no peer. The test supplies the messages that it receives."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any, cast

from meshcron.domain.model import Condition
from meshcron.net.keys import ClusterKey, CurvePair
from meshcron.runtime.peers.mesh import Mesh, MeshSettings

CONDITION = Condition(slots=8, cpus=4, load=0.5, started_wall_us=1)
"""The condition of the agent "me"."""


def unopened_mesh(directory: Path, join=()) -> Mesh:
    """The mesh of the agent "me", with its database in `directory`. It cannot serve API calls."""
    settings = MeshSettings(
        bind="127.0.0.1",
        advertise="127.0.0.1",
        gate_port=0,
        mesh_port=0,
        pub_port=0,
        join=join,
        mdns=False,
        mdns_interfaces=("127.0.0.1",),
        slow_links=False,
    )
    return Mesh(
        settings,
        ClusterKey(hashlib.sha256(b"a key").digest()),
        CurvePair(b"p" * 40, b"s" * 40),
        node_id="me",
        incarnation=1,
        database=directory / "database",
        install=lambda *_: None,
        serve=cast("Any", None),
        condition=lambda: CONDITION,
    )
