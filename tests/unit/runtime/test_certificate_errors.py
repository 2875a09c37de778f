"""A certificate that cannot be used is refused with the cause and the remedy."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from meshcron.errors import StartRefused
from meshcron.runtime.certificates import server_context
from tests.certificates import certificate


@pytest.mark.expensive
def test_each_unusable_certificate_or_key_gets_a_specific_error(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    (chain, key), (_, other_key) = certificate(tmp_path), certificate(tmp_path / "other")
    locked, der, rsa, missing = (tmp_path / name for name in ("locked.pem", "cert.der", "rsa.pem", "missing"))
    subprocess.run(["openssl", "pkey", "-in", key, "-aes128", "-passout", "pass:sesame", "-out", locked], check=True)
    subprocess.run(["openssl", "x509", "-in", chain, "-outform", "der", "-out", der], check=True)
    subprocess.run(["openssl", "genrsa", "-out", rsa, "2048"], check=True, capture_output=True)
    server_context(chain, key)
    for files, cause in {
        (key, chain): "it contains no certificate in PEM format; use",
        (der, key): "it contains no certificate in PEM format; use",
        (chain, chain): f"{chain} contains no private key",
        (chain, locked): f"{locked} contains no private key in PEM format, or has a passphrase; convert",
        (chain, other_key): f"{other_key} is the key of another certificate; use",
        (chain, rsa): f"{rsa} is the key of another certificate; use",
        (chain, missing): f"cannot read {missing}: No such file or directory; check",
        (missing, key): f"cannot read {missing}: No such file or directory; check",
    }.items():
        with pytest.raises(StartRefused) as raised:
            server_context(*files, "share_cert")
        assert str(raised.value).startswith(f"share_cert {files[0]}: cannot be used: {cause}")


@pytest.mark.expensive
@pytest.mark.parametrize("index", [0, 1], ids=["certificate", "key"])
def test_a_pem_file_from_windows_works_or_the_error_names_the_encoding(tmp_path: Path, index: int) -> None:
    """OpenSSL reads these files itself, and does not know UTF-16."""
    files = certificate(tmp_path)
    text = files[index].read_text().replace("\n", "\r\n")
    files[index].write_bytes(text.encode("utf-8-sig"))
    server_context(*files)
    files[index].write_bytes(text.encode("utf-16"))
    with pytest.raises(StartRefused, match="UTF-8"):
        server_context(*files)
