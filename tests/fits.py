"""A check for the simulated networks: the real codec must accept every message."""

from __future__ import annotations

from meshcron.formats.messages import Message
from meshcron.net.codec import Header, Malformed, encode


def assert_fits(message: Message) -> None:
    """Fail if the codec refuses the message. The runtime drops a message that is too large (runtime/peers/mesh), and
    the sender would repeat it for ever."""
    header = Header(getattr(message, "cluster", "c" * 32), getattr(message, "generation", 1 << 40))
    try:
        encode(header, message)
    except Malformed as error:
        raise AssertionError(f"17: a {type(message).__name__} that no peer takes: {error}") from None
