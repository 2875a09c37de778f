"""The names of a cluster's keys, and the parts of etcd transactions on them.

| name below the prefix | value |
|---|---|
| `format` | the number of the layout and the data keys (encryption.py) |
| `head`, `leader` | formats/etcd_values.py, as JSON |
| `log/<index of the last entry>` | consecutive log entries, as MessagePack |
| `snapshot/<name>/<number>` | a chunk of store/snapshot.py, as MessagePack |
"""

from __future__ import annotations

from msgspec import Struct

HEAD = "head"
LEADER = "leader"
LOG = "log/"
SNAPSHOTS = "snapshot/"

Part = dict[str, object]
"""A condition or an operation of a transaction. msgspec encodes bytes as base64, as the gateway expects."""


def log_name(index: int) -> str:
    """The name of the batch that ends with this entry. The padding makes the names sort by index."""
    return f"{LOG}{index:020}"


def chunk_name(snapshot: str, number: int) -> str:
    """The name of a chunk of the snapshot with this name."""
    return f"{SNAPSHOTS}{snapshot}/{number:06}"


def end_of(directory: str) -> str:
    """The first name after all names that start with `directory`, which ends with a slash."""
    return directory[:-1] + chr(ord("/") + 1)


class KeyValue(Struct):
    key: bytes
    value: bytes = b""
    lease: int = 0


class Range(Struct):
    kvs: list[KeyValue] = []


class _Operation(Struct):
    response_range: Range | None = None


class Outcome(Struct):
    """The response to a transaction."""

    succeeded: bool = False
    responses: list[_Operation] = []

    def ranges(self) -> list[list[KeyValue]]:
        """The keys that each `get` of the transaction has found."""
        return [response.response_range.kvs for response in self.responses if response.response_range is not None]


class Keys:
    """Builds conditions and operations for the keys below a prefix. A range runs from `name` up to, not including,
    `end`."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self._all: Part = {"key": f"{prefix}/".encode(), "range_end": end_of(f"{prefix}/").encode()}

    def name_of(self, found: KeyValue) -> str:
        return found.key.decode(errors="replace").removeprefix(f"{self.prefix}/")

    def has_value(self, name: str, value: bytes) -> Part:
        """The condition that a key has this value, or does not exist if the value is empty."""
        return self._range(name) | ({"target": "VALUE", "value": value} if value else {"target": "CREATE"})

    def has_lease(self, name: str, lease: int) -> Part:
        assert lease, "a missing key would match the lease 0"
        return self._range(name) | {"target": "LEASE", "lease": str(lease)}

    def exists(self, name: str) -> Part:
        return self._range(name) | {"target": "CREATE", "result": "GREATER"}

    def are_all_absent(self) -> Part:
        return self._all | {"target": "CREATE"}

    def get(self, name: str, end: str = "", limit: int = 0) -> Part:
        return {"request_range": self._range(name, end) | {"limit": limit}}

    def get_any(self) -> Part:
        """Read the name of one key below the prefix."""
        return {"request_range": self._all | {"limit": 1, "keys_only": True}}

    def put(self, name: str, value: bytes, lease: int = 0) -> Part:
        return {"request_put": self._range(name) | {"value": value, "lease": str(lease)}}

    def delete(self, name: str, end: str = "") -> Part:
        return {"request_delete_range": self._range(name, end)}

    def _range(self, name: str, end: str = "") -> Part:
        first: Part = {"key": f"{self.prefix}/{name}".encode()}
        return first | {"range_end": f"{self.prefix}/{end}".encode()} if end else first
