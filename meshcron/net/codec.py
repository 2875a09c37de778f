"""Encodes and decodes messages: JSON in the first frame, and the bytes of `payload` in the following frames.

The first frame is one flat object. `v`, `cluster` and `generation` are the header, `type` names the message type, and
the other keys are the message's fields. If a message has its own field `cluster` or `generation`, that field must equal
the header's value, because both use the same key. Unknown fields are ignored, so that a later protocol may add some.

If a key appears twice, the last value counts. That is safe because no other parser reads the message. Two kinds of
values would break other code and are refused, even in unknown fields: integers beyond 63 bits (SQLite's limit) and lone
surrogates (not UTF-8).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from meshcron.formats.messages import (
    Heartbeat,
    Hello,
    MeshMessage,
    Message,
    Pulse,
    Redeem,
    RedeemResponse,
    Refused,
    Run,
    Wait,
    Welcome,
)

VERSION = 1
"""The version of the framing. The meaning of messages is negotiated separately, by `protocol` in the profile."""

MESSAGE_BYTES_MAX = 512 * 1024
"""Size limit of all frames of a message.

It is half the socket's limit, so a valid message never closes a connection.
"""

FRAMES_MAX = 4096
"""Maximum number of frames in a message. Larger Append batches gain nothing, and each frame costs 1-2 us."""

INTEGER_MAX = 2**63 - 1
"""The largest absolute value of an integer in a message, which is the limit of SQLite."""

CLUSTER_LETTERS_MAX = 64
"""Length limit of a cluster ID, which normally has 32 characters. IDs are only compared, so nothing else is checked."""

ERROR_CHARS_MAX = 200
"""Length limit of an error message, which may quote the received message."""

PAYLOAD = "payload"

_ESCAPED_SURROGATES = ("\\ud", "\\uD")
_LONG_INTEGER = b"0" * len(str(INTEGER_MAX))
_DIGITS = bytes(ord("0") if byte in b"0123456789" else ord(" ") for byte in range(256))


class Malformed(Exception):
    """Received frames are not a valid message, or an outgoing message would be rejected by its peer."""


class Header(NamedTuple):
    """Identifies the sender's cluster in every message.

    `cluster` is the cluster ID, or "" if the sender has no cluster yet. `generation` increases each time the cluster is
    recovered.
    """

    cluster: str
    generation: int


class Envelope(Struct):
    """The fields that the first frame of every message contains, whatever its type."""

    v: int
    cluster: str
    generation: int
    type: str
    payload: UnsetType | msgspec.Raw = UNSET
    """Must be absent, because the payload is sent in separate frames. Declared only to detect a violation."""


class Kind(NamedTuple):
    """How to decode one type of message: its class, whether payload frames follow it, and its JSON decoder."""

    message: type[Message]
    has_payload: bool
    decoder: msgspec.json.Decoder[Message]


def kinds(*messages: type[Message]) -> dict[str, Kind]:
    """Build the table of message types that a socket accepts, keyed by the value of the JSON field `type`.

    `decode` rejects any type that is not in the table.
    """
    return {
        str(message.__struct_config__.tag): Kind(
            message, PAYLOAD in message.__struct_fields__, msgspec.json.Decoder(message)
        )
        for message in messages
    }


_encoder = msgspec.json.Encoder()
_envelopes = msgspec.json.Decoder(Envelope)

MESH = kinds(*get_args(MeshMessage))
PUBLISHED = kinds(Heartbeat, Pulse, Run)
"""The message types accepted from a PUB socket. All other messages have one recipient and arrive at its ROUTER."""

JOIN_REQUESTS = kinds(Hello)
JOIN_RESPONSES = kinds(Welcome, Wait, Refused)
REDEEMS = kinds(Redeem)
"""The only message type that a client with an invitation may send."""

REDEEM_RESPONSES = kinds(*get_args(RedeemResponse))
ALL = MESH | JOIN_REQUESTS | JOIN_RESPONSES | REDEEMS | REDEEM_RESPONSES


def encode(header: Header, message: Message) -> list[bytes]:
    """Encode a message as frames. Raises Malformed if they are too many or too large for a peer."""
    fields: dict[str, Any] = msgspec.to_builtins(message, builtin_types=(bytes,))
    payload: tuple[bytes, ...] = fields.pop(PAYLOAD, ())
    if fields.setdefault("cluster", header.cluster) != header.cluster:
        raise Malformed(f"a {fields['type']} names another cluster than its header")
    if fields.setdefault("generation", header.generation) != header.generation:
        raise Malformed(f"a {fields['type']} names another generation than its header")
    fields["v"] = VERSION
    try:
        text = _encoder.encode(fields)
    except (ValueError, OverflowError) as error:
        raise Malformed(f"a {fields['type']} cannot be written as JSON: {error}") from None
    frames = [text, *payload]
    refuse_size(frames)
    return frames


def encode_response(response: Message) -> list[bytes]:
    """Encode the response to a join request.

    The header is taken from the response's own cluster and generation, if any.
    """
    return encode(Header(getattr(response, "cluster", ""), getattr(response, "generation", 0)), response)


def decode(frames: Sequence[bytes], known: Mapping[str, Kind] = ALL) -> tuple[Header, Message]:
    """Decode a message of one of the `known` types. Raises Malformed, and nothing else, for any invalid input."""
    if not frames:
        raise Malformed("no frames")
    refuse_size(frames)
    try:
        text = frames[0].decode()
        envelope = _envelopes.decode(text)
        _refuse_unsafe(frames[0], text)
        header = _header(envelope)
        kind = known.get(envelope.type)
        if kind is None:
            raise Malformed("unknown message type")
        if envelope.payload is not UNSET or (len(frames) > 1 and not kind.has_payload):
            raise Malformed("this message type has no payload")
        message = kind.decoder.decode(text)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise Malformed(str(error)[:ERROR_CHARS_MAX]) from None
    return header, replace(message, payload=tuple(frames[1:])) if kind.has_payload else message


def refuse_size(frames: Sequence[bytes]) -> None:
    """Raise Malformed if the frames are too many or too large for one message."""
    if len(frames) > FRAMES_MAX:
        raise Malformed(f"{len(frames)} frames; the limit is {FRAMES_MAX}")
    if (size := sum(map(len, frames))) > MESSAGE_BYTES_MAX:
        raise Malformed(f"{size} bytes; the limit is {MESSAGE_BYTES_MAX}")


def _refuse_unsafe(raw: bytes, text: str) -> None:
    """Raise Malformed if the message contains an oversized integer or a lone surrogate."""
    # Both searches run at memory speed. Walking every message would cost more than the rest of decoding.
    if _LONG_INTEGER in raw.translate(_DIGITS) or any(escape in text for escape in _ESCAPED_SURROGATES):
        _walk(msgspec.json.decode(text))


def _walk(value: object) -> None:
    stack = [value]
    while stack:
        match stack.pop():
            case str(text):
                if any("\ud800" <= letter <= "\udfff" for letter in text):
                    raise Malformed("a lone surrogate")
            case int(number):
                if abs(number) > INTEGER_MAX:
                    raise Malformed("an integer beyond 63 bits")
            case list(items):
                stack += items
            case dict(items):
                stack += [*items, *items.values()]
            case _:
                pass


def _header(envelope: Envelope) -> Header:
    if envelope.v != VERSION:
        raise Malformed("unsupported framing version")
    if len(envelope.cluster) > CLUSTER_LETTERS_MAX:
        raise Malformed("invalid cluster ID")
    if envelope.generation < 0:
        raise Malformed("invalid generation")
    return Header(envelope.cluster, envelope.generation)
