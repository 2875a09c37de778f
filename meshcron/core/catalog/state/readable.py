"""The state as the service layer reads it (`CatalogSource`), which cannot import the core."""

from __future__ import annotations

from meshcron.core.catalog.state import wait_texts
from meshcron.core.catalog.state.state import State
from meshcron.domain.health import Obstacle
from meshcron.domain.model import Execution


class ReadableState(State):
    """The state of an agent, with the descriptions of `wait_texts.py`. It stores nothing of its own."""

    def wait_reasons(self, uid: int) -> dict[str, str]:
        return wait_texts.wait_reasons(self, uid)

    def obstacle(self, uid: int, node_id: str, wall_us: int) -> Obstacle:
        return wait_texts.obstacle(self, uid, node_id, wall_us)

    def sleep_reason(self, execution: Execution) -> str:
        return wait_texts.sleep_reason(self, execution)

    def lock_holder(self, lock: str) -> str:
        return wait_texts.holder_text(self, lock)

    def used_by(self, name: str) -> str:
        return wait_texts.used_by(self, name)
