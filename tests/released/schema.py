"""Lists what the log of a build can contain.

`record.py` stores that list with the samples of a version, and `tests/unit/formats/test_released_protocols.py` compares
later builds with it. As a program, this module prints the list, so that it can run with the sources of a release.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple, get_args

from msgspec import Struct, structs

from meshcron.domain.notices import Receiver
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import PROTOCOL

KINDS = get_args(Entry)


class Item(NamedTuple):
    key: str
    """The item's path in the encoded entry, which stays the same if a class is renamed."""
    parent: str
    """The key of the item that contains it, or empty."""
    struct: type
    field: str = ""
    """Empty for an entry kind."""

    @property
    def name(self) -> str:
        owner = self.struct.__name__
        return f"the field {owner}.{self.field}" if self.field else f"the entry kind {owner}"


class Schema(Struct, frozen=True):
    """The content of `schema-VERSION.json`."""

    protocol: int
    """The highest protocol of the build."""
    items: list[list[Any]]
    """Each begins with the key of an Item."""

    @property
    def keys(self) -> set[str]:
        """The files up to 0.9.0 also list changes of behavior, in upper case."""
        return {key for key, *_ in self.items if not key.isupper()}


def items(kinds=KINDS) -> Iterator[Item]:
    """Each entry kind, and each field at any depth."""
    for kind in kinds:
        tag = str(kind.__struct_config__.tag)
        yield Item(tag, "", kind)
        yield from _fields(kind, tag)
    yield Item("receiver", "", Receiver)  # an entry has it as JSON text
    yield from _fields(Receiver, "receiver")


def _fields(annotation: object, parent: str) -> Iterator[Item]:
    """The fields of all structs in a type annotation."""
    for inner in get_args(annotation):
        yield from _fields(inner, parent)
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        for position, field in enumerate(structs.fields(annotation)):
            key = f"{parent}.{position if annotation.__struct_config__.array_like else field.encode_name}"
            yield Item(key, parent, annotation, field.name)
            yield from _fields(field.type, key)


def as_json() -> str:
    """The `Schema` of this build, with one item per line."""
    rows = ",\n".join(json.dumps([item.key, item.parent, item.name]) for item in items())
    return f'{{"protocol": {PROTOCOL}, "items": [\n{rows}\n]}}\n'


if __name__ == "__main__":
    print(as_json(), end="")
