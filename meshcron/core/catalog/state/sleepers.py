"""The machines for which open executions wait: those that have fallen asleep during a run, or whose agents stopped."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from meshcron.formats.entries import MachinesAsleep
from meshcron.formats.rows import Drop, MetaRow, Row

ASLEEP = "asleep "
STOPPED = "stopped "
"""The key prefixes of the `meta` rows that hold since when a machine is absent. Its node id follows."""


def load_asleep(meta: Mapping[str, str]) -> dict[str, int]:
    """Return the cluster time at which each sleeping machine was last heard, by node id."""
    return _load(ASLEEP, meta)


def load_stopped(meta: Mapping[str, str]) -> dict[str, int]:
    """Return the cluster time at which each stopped agent announced its stop, by node id."""
    return _load(STOPPED, meta)


def _load(prefix: str, meta: Mapping[str, str]) -> dict[str, int]:
    return {key.removeprefix(prefix): int(text) for key, text in meta.items() if key.startswith(prefix)}


def update_asleep(asleep: dict[str, int], entry: MachinesAsleep) -> list[Row]:
    """Apply an entry, and return the rows to write."""
    return _update(ASLEEP, asleep, dict(entry.heard), entry.awake)


def update_stopped(stopped: dict[str, int], entry: MachinesAsleep) -> list[Row]:
    """Apply an entry, and return the rows to write."""
    return _update(STOPPED, stopped, dict.fromkeys(entry.stopped, entry.cluster_us), entry.started)


def _update(prefix: str, absent: dict[str, int], left: Mapping[str, int], returned: Iterable[str]) -> list[Row]:
    absent.update(left)
    rows: list[Row] = [MetaRow(prefix + node_id, str(since_us)) for node_id, since_us in left.items()]
    dropped = [node_id for node_id in returned if absent.pop(node_id, None) is not None]
    return rows + [Drop("meta", (prefix + node_id,)) for node_id in dropped]
