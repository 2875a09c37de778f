"""Targets for meshcron's own formats: invitation codes, backups, and the messages between agents."""

from __future__ import annotations

import base64
import io
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import inspect as types

from meshcron.errors import MeshcronError
from meshcron.formats import backup, invitation_code
from meshcron.net import codec, packing
from tests.fuzz.target import Target, argument_of

INVITATION = invitation_code.InvitationCode(
    gate_key=b"k" * 32,
    secret=b"s" * 16,
    cluster_tag=b"tag!",
    gates=(("10.0.0.1", 8946), ("::1", 1), ("web1.example", 2)),
)

BACKUP_KEY = bytes(32)
BACKUP_CHUNKS = [("jobs", b"[[1]]")]
BACKUP_MANIFEST = backup.Manifest(
    cluster="c", taken_wall_us=1, agent="a", version="1", protocol=4, columns={"jobs": ("a",)}, gates=(("web1", 1),)
)
BACKUP_HEADER = backup.Header(
    fingerprint="00" * 8,
    taken_wall_us=1,
    key=backup.SealedKey(salt=bytes(16), passes=1, memory_bytes=8192, sealed=bytes(60)),
)
BACKUP_FILE = b"".join(backup.file_of(BACKUP_HEADER, backup.encrypted(BACKUP_KEY, BACKUP_MANIFEST, BACKUP_CHUNKS)))

CHEAP_KEY_BYTES_MAX = 100_000
"""A sealed key may demand more memory than this, but opening it would then take most of the fuzzer's time."""

FRAME_SEPARATOR = b"\xff"
"""Divides an input into frames. UTF-8 never has this byte."""


def check_invitation(data: bytes) -> bool:
    """Read the input as a code, and as the content of a code with a correct checksum."""
    encoded = base64.b32encode(data + invitation_code._checksum(data)).decode().rstrip("=")
    return any([_check_code(argument_of(data)), _check_code(invitation_code.PREFIX + encoded)])


def _check_code(text: str) -> bool:
    try:
        code = invitation_code.parse_code(text)
    except MeshcronError:
        return False
    assert code.credential
    assert invitation_code.parse_code(code.text) == code
    return True


def check_backup(data: bytes) -> bool:
    """An input that begins like JSON is only the header, and gets the correct length."""
    is_header = data.startswith(b"{")
    if is_header:
        data = backup.MAGIC + backup.VERSION.to_bytes(4) + len(data).to_bytes(4) + data
    try:
        reader = backup.Reader(io.BytesIO(data).read)
        sealed_key = reader.header.key
        if sealed_key and not CHEAP_KEY_BYTES_MAX < sealed_key.memory_bytes <= backup.MEMORY_BYTES_MAX:
            backup.open_key(sealed_key, "passphrase")
        if is_header:
            return True
        blocks = reader.blocks()
        manifest, chunks = backup.decrypted(BACKUP_KEY, blocks)
        content = (manifest, list(chunks), list(blocks))
    except backup.BadBackup:
        return False
    assert content == (BACKUP_MANIFEST, BACKUP_CHUNKS, []), "a changed backup was accepted"
    return True


def check_message(data: bytes) -> bool:
    with suppress(codec.Malformed):
        packing.Unpacker().take([packing.MARKER + data])
    frames = data.split(FRAME_SEPARATOR)
    if len(frames) > 1:
        _check_packing(frames)
    try:
        header, message = codec.decode(frames)
    except codec.Malformed:
        return False
    assert codec.decode(codec.encode(header, message)) == (header, message)
    return True


def _check_packing(frames: list[bytes]) -> None:
    unpacker = packing.Unpacker()
    with suppress(codec.Malformed):
        results = [unpacker.take([chunk]) for chunk in packing.pack(frames)]
        assert results[-1] == frames, "packing changes the frames"


def _message_seeds() -> list[bytes]:
    """One message of each kind."""
    seeds = []
    for kind in codec.ALL.values():
        message = msgspec.convert(_sample(types.type_info(kind.decoder.type)), kind.decoder.type)
        header = codec.Header(getattr(message, "cluster", "c" * 32), getattr(message, "generation", 1))
        seeds.append(codec.encode(header, message)[0])
    return seeds


_SCALAR_SAMPLES = {
    types.StrType: "a",
    types.BoolType: True,
    types.FloatType: 1.5,
    types.BytesType: "YQ==",
    types.DictType: {},
    types.ListType: [],
}


def _sample(type_info: types.Type) -> Any:
    """A JSON value of this type."""
    match type_info:
        case types.StructType():
            return _struct_sample(type_info)
        case types.Metadata():
            return _sample(type_info.type)
        case types.UnionType():
            return _sample(type_info.types[0])
        case types.IntType():
            return type_info.ge or 1
        case types.LiteralType():
            return type_info.values[0]
        case types.EnumType():
            return next(iter(type_info.cls)).value
        case types.VarTupleType():
            return [_sample(type_info.item_type)]
        case types.TupleType():
            return [_sample(item_type) for item_type in type_info.item_types]
        case _:
            return _SCALAR_SAMPLES.get(type(type_info))


def _struct_sample(struct: types.StructType) -> Any:
    tag = {struct.tag_field: struct.tag} if struct.tag_field else {}
    fields = [field for field in struct.fields if field.name != "payload"]  # a payload has frames of its own
    values = tag | {field.encode_name: _sample(field.type) for field in fields}
    return list(values.values()) if struct.array_like else values


TARGETS = {
    "invitations": Target(
        check_invitation,
        [INVITATION.text.encode(), INVITATION._body(), f"meshcron install --invite {INVITATION.text}".encode()],
        ["formats.invitation_code"],
    ),
    "backups": Target(check_backup, [BACKUP_FILE, msgspec.json.encode(BACKUP_HEADER)], ["formats.backup"]),
    "messages": Target(check_message, _message_seeds(), ["net.codec", "net.packing"], is_json=True),
}
