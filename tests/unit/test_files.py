"""Decoding of text files that users saved, and atomic replacement of small files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from meshcron import files
from meshcron.files import NotText, saved_text, shown_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["", "a", "name = 'Köln 🚀'\r\n", "\r\n\r\nx"])
def test_a_byte_order_mark_selects_the_encoding(text: str, encoding: str) -> None:
    marked = f"\ufeff{text}".encode(encoding)
    assert (saved_text(text.encode()), saved_text(marked), shown_text(marked)) == (text, text, text)


NUL_BYTES = "is not UTF-8 text: like UTF-16 without a byte order mark, it has NUL bytes"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"K\xf6ln", "is not UTF-8 in line 1"),
        (b"a\n\n\xf6\n", "is not UTF-8 in line 3"),
        (b"a\r\n\r\n\xf6\r\n", "is not UTF-8 in line 3"),
        (b"a\r\r\xf6\r", "is not UTF-8 in line 3"),
        (b"\xef\xbb\xbfa\n\n\xf6\n", "is not UTF-8 in line 3"),
        ("\ufeff\u4e0a\r\n".encode("utf-16-le") + b"a", "is not valid UTF-16 in line 2"),  # U+4E0A has the byte of LF
        ("\ufeffa\n".encode("utf-16-be") + b"\xdc\x00", "is not valid UTF-16 in line 2"),
        ("a\nb".encode("utf-16-le"), f"{NUL_BYTES} in line 1"),
        ("a\nb".encode("utf-16-be"), f"{NUL_BYTES} in line 1"),
        ("a\nb".encode("utf-32"), f"{NUL_BYTES} in line 1"),
        (b"a\n" + "b".encode("utf-16-le"), f"{NUL_BYTES} in line 2"),  # as PowerShell 5 appends with >>
    ],
)
def test_other_encodings_are_refused_with_the_line(data: bytes, message: str) -> None:
    """Guessing the encoding could silently change a name in the file."""
    with pytest.raises(NotText) as caught:
        saved_text(data)
    assert str(caught.value) == message


def test_text_that_is_only_shown_loses_only_the_characters_that_cannot_be_read() -> None:
    assert shown_text("Föhn;2027-01-01\nCafé\n2".encode("cp1252")) == "F\ufffdhn;2027-01-01\nCaf\ufffd\n2"


def test_a_replaced_file_is_complete_and_private(tmp_path: Path) -> None:
    """The new file has mode 0600 regardless of the umask, and no temporary file remains."""
    path = tmp_path / "file"
    before = os.umask(0)
    try:
        files.replace_whole(path, b"one")
        files.replace_whole(path, b"two" * 1_000_000)
    finally:
        os.umask(before)
    assert path.read_bytes() == b"two" * 1_000_000
    assert path.stat().st_mode & 0o777 == 0o600
    assert [entry.name for entry in tmp_path.iterdir()] == ["file"]


def test_a_failed_write_leaves_the_old_content(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The new content is synced before the rename, so a failed fsync leaves the old file intact."""
    path = tmp_path / "file"
    files.replace_whole(path, b"old")

    def broken(descriptor: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fsync", broken)
    with pytest.raises(OSError, match="Input/output"):
        files.replace_whole(path, b"new")
    assert path.read_bytes() == b"old"


def test_a_temporary_file_left_by_a_crash_does_not_prevent_a_write(tmp_path: Path) -> None:
    """The result has mode 0600 even if the leftover file was readable by other users."""
    (tmp_path / "file.new").write_bytes(b"half")
    (tmp_path / "file.new").chmod(0o644)
    files.replace_whole(tmp_path / "file", b"whole")
    assert (tmp_path / "file").read_bytes() == b"whole"
    assert (tmp_path / "file").stat().st_mode & 0o777 == 0o600


def test_the_store_and_the_recovery_never_take_an_error_for_a_missing_file():
    """They use `files.exists`, because they create or replace what is missing."""
    package = Path(files.__file__).parent
    sources = [*package.glob("store/**/*.py"), *package.glob("runtime/recovery/*.py")]
    assert len(sources) > 20
    assert [source.name for source in sources if ".exists()" in source.read_text()] == []
