"""The backup file: every change of its bytes is noticed, and its key opens only with the passphrase."""

from __future__ import annotations

import io
import random

import pytest
from msgspec.structs import replace

from meshcron.formats import backup
from meshcron.formats.backup import BadBackup, Header, Manifest, Reader

KEY = bytes(range(32))
HEADER = Header(fingerprint="00" * 8, taken_wall_us=1)
MANIFEST = Manifest(cluster="c", taken_wall_us=1, agent="a", version="1", protocol=4, columns={}, gates=(("h", 1),))
CHUNKS = [("meta", b'[["password","hunter2"]]'), ("jobs", b"[[1]]"), ("jobs", b"[[2]]")]
BLOCKS = list(backup.encrypted(KEY, MANIFEST, CHUNKS))


def file_of(blocks):
    return b"".join(backup.file_of(HEADER, blocks))


def read(data, key=KEY):
    manifest, chunks = backup.decrypted(key, Reader(io.BytesIO(data).read).blocks())
    return manifest, list(chunks)


def test_a_backup_round_trips_and_contains_no_plain_text_row():
    assert read(file_of(BLOCKS)) == (MANIFEST, CHUNKS)
    assert b"hunter2" not in file_of(BLOCKS)


def test_a_truncated_or_altered_backup_is_detected_without_decrypting_it():
    data, rng = file_of(BLOCKS), random.Random(1)
    for at in range(len(data)):
        flipped = data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
        for wrong in (data[:at], flipped, data[:at] + data[at + 1 :], data + data[: at + 1]):
            with pytest.raises(BadBackup):
                list(Reader(io.BytesIO(wrong).read).blocks())


@pytest.mark.parametrize(
    "order", [(), (0,), (0, 1), (0, 1, 2, 3, 4), (0, 1, 2, 4, 5), (0, 1, 2, 4, 3, 5), (0, 1, 2, 3, 4, 5, 5), (1, 2)]
)
def test_missing_or_reordered_blocks_are_noticed_despite_a_correct_checksum(order):
    with pytest.raises(BadBackup, match="is damaged"):
        read(file_of(BLOCKS[at] for at in order))


def test_a_backup_cannot_be_decrypted_with_another_key():
    with pytest.raises(BadBackup, match="cannot be decrypted"):
        read(file_of(BLOCKS), bytes(32))


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "is empty"),
        (b"meshcron b", "is truncated"),
        (b"- name: a\n  schedule: '@daily'\n", "meshcron apply -f"),
        (file_of(BLOCKS).replace(b"\n", b"\r\n"), "line endings were converted"),
        (backup.MAGIC + b"\0\0\0\2", "has format 2, .* upgrade meshcron"),
        (backup.MAGIC + b"\0\0\0\1" + (500_000).to_bytes(4) + b'{"a":' * 100_000, "its header is invalid"),
    ],
    ids=["empty", "short", "jobs", "crlf", "newer", "nested"],
)
def test_the_error_for_an_invalid_backup_names_the_cause(data, why):
    with pytest.raises(BadBackup, match=why):
        read(data)


@pytest.mark.parametrize("size", [0, 1, 23, 24, 39])
def test_a_sealed_key_without_room_for_its_nonce_and_tag_is_damaged(size):
    key = backup.SealedKey(salt=bytes(16), passes=1, memory_bytes=8192, sealed=bytes(size))
    with pytest.raises(BadBackup, match="is damaged: its key is too short"):
        backup.open_key(key, "passphrase")


def test_the_backup_key_is_decrypted_with_its_passphrase_in_either_unicode_normal_form(monkeypatch):
    monkeypatch.setattr(backup, "MEMORY_BYTES", 8192)
    sealed = backup.seal_key("mk1-key", "caf\u00e9")
    assert [backup.open_key(sealed, one) for one in ("caf\u00e9", "cafe\u0301", "cafe")] == ["mk1-key", "mk1-key", None]
    for wrong in ({"memory_bytes": 1 << 40}, {"memory_bytes": 1}, {"passes": 0}, {"passes": 10**6}, {"salt": b"x"}):
        with pytest.raises(BadBackup, match="invalid parameters"):
            backup.open_key(replace(sealed, **wrong), "caf\u00e9")
