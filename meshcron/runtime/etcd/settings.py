"""Where etcd is, and the credentials for it.

The credential files are read when they are needed, so renewed certificates and passwords apply without a restart.
"""

from __future__ import annotations

import ssl
from functools import lru_cache
from pathlib import Path

from msgspec import Struct

from meshcron.files import SAVE_AS_UTF_8, FileTooLarge, read_file, saved_text
from meshcron.runtime.etcd.errors import AuthFailed, EtcdError, TlsFailed
from meshcron.text.etcd_url import EtcdUrl
from meshcron.tls import client_context

FILE_BYTES_MAX = 1024 * 1024
"""Size limit of a credential file. The CA bundle of a Linux distribution has about 200 KiB."""

ATTEMPT_SECONDS = 0.5
"""A quarter of the leader's lease, which leaves time to renew it at another member."""

SLOW_ATTEMPT_SECONDS = 2.0
"""The timeout of one request to an etcd member with `timing = "slow"`."""


class EtcdSettings(Struct, frozen=True):
    """The `ledger` keys of the configuration."""

    url: EtcdUrl
    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    user: str = ""
    password_file: Path | None = None
    attempt_seconds: float = ATTEMPT_SECONDS
    """How long a member may be silent before the request is repeated at the next member."""

    def password(self) -> str:
        """Read the password, without the line break at its end. Raises AuthFailed."""
        assert self.password_file is not None
        password = _read("ledger_password_file", self.password_file, AuthFailed).rstrip("\r\n")
        if not password or "\n" in password:
            problem = "has several lines" if password else "is empty"
            raise AuthFailed(f"ledger_password_file: {self.password_file} {problem}; put only the password into it")
        return password

    def tls_context(self) -> ssl.SSLContext:
        """Return the TLS context for the current content of the certificate files. Raises TlsFailed."""
        files = {"ledger_ca": self.ca, "ledger_cert": self.cert, "ledger_key": self.key}
        return _context(self, *(_read(key, file, TlsFailed) if file else "" for key, file in files.items()))


@lru_cache(maxsize=1)
def _context(settings: EtcdSettings, ca: str, *_identity: str) -> ssl.SSLContext:
    """Build a context, which takes up to 30 ms. The contents of the files are arguments to invalidate the cache."""
    try:
        # A file without any certificate must not select the system's CAs. Comments in a bundle may be non-ASCII.
        context = client_context(ca=ca.encode("ascii", "ignore").decode() + "\n" if settings.ca else "")
    except ssl.SSLError:
        raise TlsFailed(f"ledger_ca: {settings.ca} contains no certificate; use etcd's CA in PEM format") from None

    def refuse_passphrase() -> str:
        raise TlsFailed(f"ledger_key: {settings.key} is protected by a passphrase; remove it with `openssl pkey`")

    if settings.cert:
        try:
            context.load_cert_chain(settings.cert, settings.key, refuse_passphrase)
        except OSError as error:
            raise TlsFailed(
                f"ledger_cert and ledger_key: cannot use {settings.cert} with {settings.key} "
                f"({getattr(error, 'reason', None) or 'not in PEM format'}); "
                "use a client certificate and its own private key, both in PEM format and UTF-8"
            ) from None
    return context


def _read(key: str, file: Path, failure: type[EtcdError]) -> str:
    try:
        return saved_text(read_file(file, FILE_BYTES_MAX))
    except OSError as error:
        raise failure(f"{key}: cannot read {file}: {error.strerror}; check the path and its permissions") from None
    except FileTooLarge as error:
        raise failure(f"{key}: {file} {error}; check the path") from None
    except ValueError as error:
        remedy = "use the PEM format, in UTF-8" if failure is TlsFailed else SAVE_AS_UTF_8
        raise failure(f"{key}: {file} {error}; {remedy}") from None
