"""A sample description of an agent, for tests that read its status."""

from __future__ import annotations

from meshcron.runtime.status import AgentInfo
from tests.unit.core.disk import NODE, START_WALL_US

FACTS = AgentInfo(
    node_id=NODE,
    name="one",
    fingerprint="ab12",
    slots=2,
    started_wall_us=START_WALL_US,
    warnings=("the API is open",),
)
