"""Messages of several frames are packed into chunks of one frame."""

import pytest

from meshcron.core.ledger.replication import APPEND_BYTES, IN_FLIGHT_MAX
from meshcron.net.codec import FRAMES_MAX, MESSAGE_BYTES_MAX, Malformed
from meshcron.net.link import WAITING_MESSAGES_MAX
from meshcron.net.packing import CHUNK_BYTES, Unpacker, pack

APPEND = [b"{}", *(b"%0300d" % number for number in range(APPEND_BYTES // 300))]


def unpacked(chunks):
    unpacker = Unpacker()
    return [frames for chunk in chunks if (frames := unpacker.take([chunk])) is not None]


def test_messages_survive_a_round_trip():
    messages = [[b"{}"], [b"{}", b""], APPEND, [b"{}", bytes(MESSAGE_BYTES_MAX - 2)], [b"{}"] * FRAMES_MAX]
    assert unpacked(chunk for frames in messages for chunk in pack(frames)) == messages


def test_the_format_of_a_chunk_is_fixed():
    assert pack([b"{}", b"a"]) == [b"\0\x93\0\xc3\x92\xc4\x02{}\xc4\x01a"]


def test_the_chunks_of_appends_are_small_and_fit_into_the_queue():
    chunks = pack(APPEND)
    assert max(map(len, chunks)) < CHUNK_BYTES + 1000
    assert len(chunks) * IN_FLIGHT_MAX < WAITING_MESSAGES_MAX


@pytest.mark.parametrize("lost", [0, 1, -1])
def test_a_lost_chunk_loses_only_its_message(lost):
    chunks = pack(APPEND)
    del chunks[lost]
    assert unpacked(chunks + pack(APPEND)) == [APPEND]


@pytest.mark.parametrize("chunks", [[b"\0"], [b"\0\x01"], pack(APPEND * 3)[:-1], pack([b""] * (FRAMES_MAX + 1))])
def test_invalid_chunks_and_oversized_messages_are_malformed(chunks):
    with pytest.raises(Malformed):
        unpacked(chunks)
