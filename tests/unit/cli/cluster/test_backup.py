"""Passphrase files. tests/integration/agent/test_backup.py tests the commands."""

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.cluster.backup import read_passphrase


def test_a_backup_passphrase_is_read_the_same_however_its_file_was_saved(tmp_path):
    file, text = tmp_path / "passphrase", " a b\u00e4 "
    for saved in (text, f"{text}\n", f"\ufeff{text}\r\n", f"{text}\r", f"{text}\r\n\r\n"):
        file.write_bytes(saved.encode())
        assert read_passphrase(str(file)) == text
    wrong = {b"": "empty", b"\xef\xbb\xbf\r\n": "empty", b"a\nb\n": "several lines", b"x" * 5000: "larger"}
    for data, why in (wrong | {b"a\0b\0": "UTF-16", text.encode("latin-1"): "not UTF-8"}).items():
        file.write_bytes(data)
        with pytest.raises(Failure, match=why):
            read_passphrase(str(file))


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("open sesame", ""),
        ("open sesame ", "begins or ends with white space"),
        ("open\u00a0sesame", "contains the invisible character U+00A0 (no-break space)"),
    ],
)
def test_invisible_characters_in_a_passphrase_cause_a_warning(tmp_path, capsys, text, warning):
    """A user who types such a passphrase from a printout could not restore the backup."""
    file = tmp_path / "passphrase"
    file.write_text(f"\ufeff{text}\r\n", encoding="utf-8")
    assert read_passphrase(str(file)) == text
    expected = warning and f"warning: {file}: the passphrase {warning}, which is kept as part of it\n"
    assert capsys.readouterr().err == expected
