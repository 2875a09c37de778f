"""Lists what the log of a build can contain, and the protocol that the build declares for each item.

`record.py` stores that list with the samples of a version, and `tests/unit/formats/test_released_protocols.py` compares
later builds with it. As a program, this module prints the list, so that it can run with the sources of a release.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple, get_args

from msgspec import Struct, structs

from meshcron.domain.notices import Receiver
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import FIRST, PROTOCOL, PROTOCOL_SCHEMA, Change, ProtocolSchema

KINDS = get_args(Entry)


class Item(NamedTuple):
    key: str
    """The item's path in the encoded entry, which stays the same if a class is renamed."""
    parent: str
    """The key of the item that contains it, or empty."""
    name: str
    protocol: int


class Schema(Struct, frozen=True):
    """The content of `schema-VERSION.json`."""

    protocol: int
    """The highest protocol of the build."""
    items: list[Item]


def items(kinds=KINDS, schema: ProtocolSchema = PROTOCOL_SCHEMA, changes: type = Change) -> Iterator[Item]:
    """Each entry kind, each field at any depth, and each change of behavior."""
    for kind in kinds:
        tag = str(kind.__struct_config__.tag)
        yield Item(tag, "", f"the entry kind {kind.__name__}", schema.kinds.get(kind, FIRST))
        yield from _fields(kind, tag, schema)
    yield Item("receiver", "", "Receiver", FIRST)  # an entry has it as JSON text
    yield from _fields(Receiver, "receiver", schema)
    for name in filter(str.isupper, dir(changes)):
        yield Item(name, "", f"Change.{name}", getattr(changes, name))


def _fields(annotation: object, parent: str, schema: ProtocolSchema) -> Iterator[Item]:
    """The fields of all structs in a type annotation."""
    for inner in get_args(annotation):
        yield from _fields(inner, parent, schema)
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        for position, field in enumerate(structs.fields(annotation)):
            key = f"{parent}.{position if annotation.__struct_config__.array_like else field.encode_name}"
            protocol = schema.fields.get(annotation, {}).get(field.name, FIRST)
            yield Item(key, parent, f"the field {annotation.__name__}.{field.name}", protocol)
            yield from _fields(field.type, key, schema)


def as_json() -> str:
    """The `Schema` of this build, with one item per line."""
    rows = ",\n".join(json.dumps(item) for item in items())
    return f'{{"protocol": {PROTOCOL}, "items": [\n{rows}\n]}}\n'


if __name__ == "__main__":
    print(as_json(), end="")
