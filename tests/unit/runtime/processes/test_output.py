"""The size limit of an output file, and how the file and its tail are read."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.excerpts import tail_text
from meshcron.runtime.processes.output import OUTPUT_BYTES_MIN, OutputFile, Punch, punch_hole, read_output

CAP = OUTPUT_BYTES_MIN


def refuse(_fd: int, _start: int, _length: int) -> None:
    raise OSError(errno.EOPNOTSUPP, "no holes here")


@given(st.binary(max_size=3 * OUTPUT_TAIL_BYTES), st.booleans())
def test_the_tail_of_any_output_is_valid_text_within_the_size_limit(data: bytes, cut: bool) -> None:
    """Whatever bytes a job writes, the stored tail is the end of its output, and takes at most 4 KiB as UTF-8."""
    text = tail_text(data[-OUTPUT_TAIL_BYTES:], cut=cut)
    assert len(text.encode()) <= OUTPUT_TAIL_BYTES
    assert data.decode(errors="replace").endswith(text)


@given(st.text(st.characters(codec="utf-8"), min_size=1, max_size=20))
def test_the_tail_of_an_output_never_starts_in_the_middle_of_a_character(chunk: str) -> None:
    """Only the last bytes of a long output are kept. If they begin inside a UTF-8 character, the rest of that character
    is dropped."""
    text = chunk * OUTPUT_TAIL_BYTES
    data = text.encode()
    tail = tail_text(data[-OUTPUT_TAIL_BYTES:], cut=len(data) > OUTPUT_TAIL_BYTES)
    assert text.endswith(tail)
    assert len(tail.encode()) > OUTPUT_TAIL_BYTES - 4


def test_the_tail_of_binary_output_stays_within_the_size_limit_after_decoding() -> None:
    """Decoding replaces each invalid byte with U+FFFD, which takes three bytes. The tail is shortened so that it still
    fits."""
    assert tail_text(b"\xff" * OUTPUT_TAIL_BYTES, cut=True) == "\ufffd" * (OUTPUT_TAIL_BYTES // 3)
    # Stray continuation bytes are not mistaken for a cut character.
    assert tail_text(b"\x80\x80\x80\x80", cut=False) == "\ufffd" * 4


@pytest.mark.slow
@pytest.mark.parametrize("punch", [punch_hole, refuse], ids=["punched", "cut"])
@given(chunks=st.lists(st.integers(1, 3 * CAP), max_size=8), most=st.integers(CAP // 8, CAP))
def test_a_size_limited_output_file_returns_the_right_bytes_at_every_offset(
    tmp_path_factory: pytest.TempPathFactory, punch: Punch, chunks: list[int], most: int
) -> None:
    """A job may write more than the size limit, and then the middle of its output is discarded. Each read returns
    either the original bytes, or a note that says how many were discarded."""
    path = tmp_path_factory.mktemp("output") / "output"
    file = OutputFile.open(str(path), CAP, punch)
    stream = bytes(i * 31 % 251 for i in range(sum(chunks)))
    written = 0
    with path.open("ab", buffering=0) as writer:
        for chunk in chunks:
            writer.write(stream[written : written + chunk])
            written += chunk
            file.keep_bounded()
            assert path.stat().st_blocks * 512 <= CAP + 4096
    assert file.total_bytes == len(stream)
    assert file.tail() == tail_text(stream[-OUTPUT_TAIL_BYTES:], cut=len(stream) > OUTPUT_TAIL_BYTES)

    again = OutputFile.open(str(path), CAP, punch)
    assert (again.total_bytes, again.truncated) == (file.total_bytes, file.truncated)
    again.close()
    file.close()

    offset, ended = 0, False
    while not ended:
        before = offset
        data, offset, ended = read_output(path, before, most, CAP)
        if data.startswith(b"\n[meshcron: ") and data.endswith(b" bytes not kept]\n"):
            assert before >= CAP // 4
            assert offset <= len(stream) - CAP // 2
        else:
            assert data == stream[before:offset]
    assert offset == len(stream)


def read_whole(path: Path, bytes_max: int) -> bytes:
    data, offset, ended = b"", 0, False
    while not ended:
        part, offset, ended = read_output(path, offset, 100_000, bytes_max)
        data += part
    return data


def punched(path: Path, size: int, bytes_max: int) -> bytes:
    """Write an output and cut it as 0.3.0 does. Returns what a reader must get."""
    stream = b"".join(b"%015d\n" % number for number in range(size // 16 + 1))[:size]
    start, end = bytes_max // 4 // 4096 * 4096, (size - bytes_max // 2 // 4096 * 4096) // 4096 * 4096
    with path.open("wb", buffering=0) as file:
        file.write(stream)
        punch_hole(file.fileno(), start, end - start)
    return stream[:start] + b"\n[meshcron: %d bytes not kept]\n" % (end - start) + stream[end:]


@pytest.fixture
def no_seeks(monkeypatch: pytest.MonkeyPatch) -> None:
    """On ZFS, a seek to a hole waits for a sync of the pool. On mergerfs, it finds none."""
    monkeypatch.setattr(os, "lseek", lambda *_: pytest.fail("the file system was asked for a hole"))


@pytest.mark.usefixtures("no_seeks")
@pytest.mark.parametrize("seed", range(20))
def test_a_cut_output_keeps_its_marker_under_any_later_limit(tmp_path: Path, seed: int) -> None:
    rng, path = random.Random(seed), tmp_path / "output"
    bytes_max = rng.choice([CAP, 2 * CAP, rng.randrange(CAP, 9 * CAP)])
    size = bytes_max + rng.choice([1, rng.randrange(1, 9000), rng.randrange(1, 3 * bytes_max)])
    expected = punched(path, size, bytes_max)
    for later in (bytes_max, CAP, size - 1, 100 * size):
        assert read_whole(path, later) == expected
        file = OutputFile.open(str(path), later)
        assert (file.truncated, file.total_bytes) == (True, size)
        file.close()


@pytest.mark.usefixtures("no_seeks")
def test_a_cut_output_keeps_its_marker_in_a_copy_without_holes(tmp_path: Path) -> None:
    path = tmp_path / "output"
    expected = punched(path, 5 * CAP, CAP)
    (tmp_path / "copy").write_bytes(path.read_bytes())
    assert read_whole(tmp_path / "copy", CAP) == expected


@pytest.mark.usefixtures("no_seeks")
@pytest.mark.parametrize("later", [CAP, 16 * CAP])
def test_a_cut_output_stays_bounded_if_its_job_outlives_a_change_of_the_limit(tmp_path: Path, later: int) -> None:
    path = tmp_path / "output"
    punched(path, 9 * CAP, 8 * CAP)
    file = OutputFile.open(str(path), later)
    with path.open("ab") as writer:
        writer.write(b"x" * 20 * CAP)
    assert [file.keep_bounded(), file.keep_bounded()] == [True, False]
    file.close()
    data = read_whole(path, later)
    assert (data.count(b"[meshcron: "), data.count(b"\0")) == (1, 0)
    assert len(data) <= later


@pytest.mark.usefixtures("no_seeks")
def test_zeros_that_a_job_has_written_are_not_taken_for_a_cut(tmp_path: Path) -> None:
    path = tmp_path / "output"
    file = OutputFile.open(str(path), 16 * CAP)
    stream = b"head" * CAP + bytes(4 * CAP) + b"tail" * 2 * CAP
    path.write_bytes(stream)
    assert (file.keep_bounded(), file.truncated) == (False, False)
    file.close()
    assert read_whole(path, 16 * CAP) == stream


def test_reading_tolerates_a_missing_file_and_out_of_range_arguments(tmp_path: Path) -> None:
    """A missing file, an empty file or an offset past the end gives no data. A negative offset and a size of 0 are
    clamped."""
    path = tmp_path / "output"
    assert read_output(path, 5, 10, CAP) == (b"", 5, True)
    path.touch()
    assert read_output(path, 0, 10, CAP) == (b"", 0, True)
    path.write_bytes(b"abc")
    assert read_output(path, 7, 10, CAP) == (b"", 7, True)
    assert read_output(path, -7, 0, CAP) == (b"a", 1, False)


def test_an_io_error_while_trimming_an_output_file_is_not_ignored(tmp_path: Path) -> None:
    """A large output file is trimmed by punching a hole into it. An I/O error in that call is raised, and is not taken
    to mean that the file system lacks support for holes."""

    def fail(_fd: int, _start: int, _length: int) -> None:
        raise OSError(errno.EIO, "broken")

    path = tmp_path / "output"
    file = OutputFile.open(str(path), CAP, fail)
    path.write_bytes(b"x" * 3 * CAP)
    with pytest.raises(OSError, match="broken"):
        file.keep_bounded()
    file.close()


def test_open_writers_of_an_output_file_are_detected(tmp_path: Path) -> None:
    """A duplicated descriptor counts as a writer, and a reader does not."""
    path = tmp_path / "output"
    file = OutputFile.open(str(path), CAP)
    check_writers: Callable[[], bool | None] = file.has_writers
    assert check_writers() is False
    writer = os.open(path, os.O_WRONLY | os.O_APPEND)
    duplicate = os.dup(writer)
    os.close(writer)
    assert check_writers() is True
    os.close(duplicate)
    assert check_writers() is False
    file.close()
