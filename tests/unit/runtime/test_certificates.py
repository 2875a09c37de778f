"""The validity of a certificate, and the warning before it expires."""

from __future__ import annotations

import base64
import hashlib
import shutil
import ssl
import subprocess
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.runtime.certificates import Certificate, read_certificate, server_context
from tests.certificates import certificate, dated_certificate


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")
@pytest.mark.parametrize("years", [(1999, 2049), (2030, 2050), (2050, 9999)])
def test_the_validity_is_read_in_both_time_formats(tmp_path: Path, years: tuple[int, int]) -> None:
    start, end = (datetime(year, 12, 31, 23, 59, 59, tzinfo=UTC) for year in years)
    chain, _ = dated_certificate(tmp_path, start, end)
    assert read_certificate(chain).validity_wall_us == tuple(int(one.timestamp()) * SECOND_US for one in (start, end))


@pytest.mark.parametrize(("days", "hours_before"), [(5, 12), (90, 9 * 24), (3650, 30 * 24)])
def test_the_warning_begins_in_the_last_tenth_of_the_lifetime_and_at_most_30_days_ahead(
    days: int, hours_before: int
) -> None:
    served = Certificate(file=Path("a.pem"), sha256="", validity_wall_us=(0, days * DAY_US))
    first_us = days * DAY_US - hours_before * HOUR_US
    assert served.expiry_warning(first_us - 1).message == ""
    assert " expires on " in served.expiry_warning(first_us).message


@pytest.mark.expensive
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")
@pytest.mark.parametrize("is_rsa", [False, True])
def test_the_pin_is_the_hash_of_the_public_key_that_openssl_reads(tmp_path: Path, is_rsa: bool) -> None:
    """An RSA key has the long form of a length, and an ECDSA key the short one."""
    start = datetime(2027, 1, 1, tzinfo=UTC)
    chain, key = dated_certificate(tmp_path, start, start.replace(year=2060), is_rsa=is_rsa)
    public_key = subprocess.check_output(["openssl", "pkey", "-in", key, "-pubout", "-outform", "der"])
    digest = base64.b64encode(hashlib.sha256(public_key).digest()).decode()
    assert read_certificate(chain).key_pin == f"sha256//{digest}"


def served_sha256(chain: Path, key: Path) -> str:
    """The hash of the certificate that a client gets from a server with these files."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server)
    server = server_context(chain, key).wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return hashlib.sha256(client.getpeercert(binary_form=True)).hexdigest()


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")
def test_the_certificate_that_is_read_is_the_one_that_is_served(tmp_path: Path) -> None:
    old = certificate(tmp_path)[0].read_text()
    chain, key = certificate(tmp_path)
    new, expected = chain.read_text(), read_certificate(chain)
    layouts = {
        "with trust settings": subprocess.check_output(
            ["openssl", "x509", "-in", chain, "-addtrust", "serverAuth"], text=True
        ),
        "with the old label": new.replace("CERTIFICATE", "X509 CERTIFICATE"),
        "below a commented one": "".join(f"# {line}\n" for line in old.splitlines()) + new,
        "below one with a commented first line": f"#{old}{new}",
        "below an indented one": "".join(f"  {line}\n" for line in old.splitlines()) + new,
        "from Windows": "\ufeff" + (new + old).replace("\n", "\r\n"),
        "with spaces at the ends of lines": new.replace("\n", " \n"),
        "between its key and its issuer": key.read_text() + new + old,
    }
    for layout, text in layouts.items():
        chain.write_text(text, encoding="utf-8")
        assert (read_certificate(chain), served_sha256(chain, key)) == (expected, expected.sha256), layout
