"""Loads the certificates that this agent serves, and warns before they expire.

A file may have been renewed without a reload. So the expiry is that of what a listener has loaded, not of the file.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import ssl
from datetime import datetime
from pathlib import Path

from msgspec import Struct

from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.pauses import time_words
from meshcron.errors import Diagnostic, StartRefused, WrongConfiguration
from meshcron.files import SAVE_AS_UTF_8, shown_text

LIFETIME_PARTS = 10
"""A certificate expires soon in the last tenth of its lifetime. Automatic renewals come at a half or two thirds."""

SOON_MAX_US = 30 * DAY_US
"""No certificate is reported earlier than this before it expires."""

RELOAD = '"systemctl reload meshcron" (SIGHUP)'

NO_CERTIFICATE = Diagnostic(
    "it contains no certificate in PEM format", "use the file that begins with BEGIN CERTIFICATE, in UTF-8"
)

_PEM_CERTIFICATE = re.compile(
    r"^-----BEGIN (?P<label>(?:TRUSTED |X509 )?CERTIFICATE)-----\s*$(?P<base64>.*?)^-----END (?P=label)-----",
    re.MULTILINE | re.DOTALL,
)
"""A certificate as OpenSSL finds it: under one of three labels, and only at the start of a line."""

_TIME = rb"(?:\x17\x0d|\x18\x0f)(\d{12}Z|\d{14}Z)"
_VALIDITY = re.compile(rb"\x30[\x1e\x20\x22]" + _TIME + _TIME)
"""The DER sequence of notBefore and notAfter (RFC 5280, 4.1.2.5). Python has no public parser for certificates."""

_LONG_LENGTH = 0x80
"""In the first byte of a DER length, this bit announces the long form."""


class Certificate(Struct, frozen=True, kw_only=True):
    """A server's certificate, as it was read from `file`."""

    file: Path
    sha256: str
    validity_wall_us: tuple[int, int] | None
    """Its first and last valid instant; None = they are not in the standard form."""
    key_pin: str = ""
    """The hash of its public key, as curl's --pinnedpubkey takes it; "" = the key was not found."""
    der: bytes = b""

    def expiry_warning(self, wall_us: int) -> Diagnostic:
        """Return a warning if the certificate has expired or expires soon."""
        if self.validity_wall_us is None:
            return Diagnostic()
        start_us, end_us = self.validity_wall_us
        if end_us - wall_us > min((end_us - start_us) // LIFETIME_PARTS, SOON_MAX_US):
            return Diagnostic()
        expiry = f"{'expired' if end_us < wall_us else 'expires'} on {time_words(end_us)}"
        return Diagnostic(f"the certificate loaded from {self.file} {expiry}", f"renew it, then run {RELOAD}")


class ServedCertificates:
    """The certificates of this agent's listeners. None = the listener is closed, or has no configured one."""

    def __init__(self) -> None:
        self.api: Certificate | None = None
        self.page: Certificate | None = None
        self.reload_warning = Diagnostic()
        """Why the API has kept its certificate at the last reload."""
        self.own_warning = Diagnostic()
        """Why the agent could not create or renew its own certificate."""

    def expiring(self, wall_us: int) -> tuple[Diagnostic, Diagnostic]:
        """Return the warnings of the API and of the shared page. A certificate of both is reported once."""
        api = self.api.expiry_warning(wall_us) if self.api else self.own_warning
        page = self.page.expiry_warning(wall_us) if self.page and self.page != self.api else Diagnostic()
        return api, page


def server_context(certificate: Path, key: Path | None, name: str = "tls_cert") -> ssl.SSLContext:
    """Load a certificate and its key. `name` is their configuration key. Raises StartRefused."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")  # without a password, OpenSSL would prompt for one
    except ssl.SSLError as error:
        why, remedy = _certificate_flaw(certificate, key or certificate, error)
        raise WrongConfiguration(f"{name} {certificate}: cannot be used: {why}", remedy) from None
    except OSError as error:  # a missing file may appear. The error does not say which file it is
        file = key if key and os.access(certificate, os.R_OK) and certificate.is_file() else certificate
        why = f"cannot read {file}: {error.strerror}; check the path, and that the agent's user may read it"
        raise StartRefused(f"{name} {certificate}: cannot be used: {why}") from None
    return context


def why_unusable(certificate: Path, key: Path | None) -> WrongConfiguration | None:
    """Return why the content of `tls_cert` and `tls_key` would prevent a start, or None.

    A file that cannot be read is not judged, because the agent may run as another user than the caller.
    """
    try:
        server_context(certificate, key)
    except StartRefused as error:
        return error if isinstance(error, WrongConfiguration) else None
    return None


def _certificate_flaw(certificate: Path, key: Path, error: ssl.SSLError) -> Diagnostic:
    """The cause and the remedy. For most mistakes, OpenSSL says only "PEM lib"."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(certificate)
    except OSError:
        return NO_CERTIFICATE
    if error.reason in {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:
        return Diagnostic(f"{key} is the key of another certificate", "use the key that was created with this one")
    if error.reason and error.reason != "PEM_LIB":
        return Diagnostic(error.reason.lower().replace("_", " "), "create a new certificate and key")
    why = f"{key} contains no private key in PEM format, or has a passphrase"
    return Diagnostic(why, f"convert it with `openssl pkey`, or {SAVE_AS_UTF_8} if it is UTF-16")


def read_certificate(chain: Path) -> Certificate:
    """Read the first certificate of a PEM chain, which is the server's. Raises OSError and ValueError."""
    first = _PEM_CERTIFICATE.search(shown_text(chain.read_bytes()))
    if first is None:
        raise ValueError("; ".join(NO_CERTIFICATE))
    der = _element_at(base64.b64decode(first["base64"]), 0)  # a trusted certificate is followed by its trust settings
    sha256 = hashlib.sha256(der).hexdigest()
    times = _VALIDITY.search(der)
    if times is None:
        return Certificate(file=chain, sha256=sha256, validity_wall_us=None)
    validity = (_wall_us(times[1].decode()), _wall_us(times[2].decode()))

    # The subject follows the validity, and the public key follows the subject (RFC 5280, 4.1).
    subject = _element_at(der, times.end())
    public_key = _element_at(der, times.end() + len(subject))
    key_pin = "sha256//" + base64.b64encode(hashlib.sha256(public_key).digest()).decode()
    return Certificate(file=chain, sha256=sha256, validity_wall_us=validity, key_pin=key_pin, der=der)


def _element_at(der: bytes, start: int) -> bytes:
    """Return the DER element that begins at `start`: its tag, its length and its content."""
    content_start = start + 2
    length = int.from_bytes(der[start + 1 : content_start])
    if length >= _LONG_LENGTH:  # the length itself takes further bytes, and this is their number
        content_start += length - _LONG_LENGTH
        length = int.from_bytes(der[start + 2 : content_start])
    return der[start : content_start + length]


def _wall_us(time: str) -> int:
    if len(time) == len("YYMMDDHHMMSSZ"):  # such a year is between 1950 and 2049
        time = ("19" if time >= "50" else "20") + time
    return int(datetime.strptime(time, "%Y%m%d%H%M%S%z").timestamp()) * SECOND_US
