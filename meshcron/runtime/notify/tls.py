"""Checks the certificate of a receiver's server."""

from __future__ import annotations

import ssl


def context(ca: str) -> ssl.SSLContext:
    """Create a TLS context that trusts the PEM certificates in `ca`, or the system's if it is empty.

    Blocks while loading them.
    """
    made = ssl.create_default_context(cadata=ca or None)
    if ca:
        # A private CA often lacks the extensions that Python 3.13 requires, or is an intermediate CA.
        made.verify_flags = made.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return made


def explained(error: ssl.SSLError, server: str) -> str:
    """Describe why the TLS handshake with a server failed."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return f"{server} does not speak TLS: {error.reason}"
    is_unknown = any(word in error.verify_message for word in ("self-signed", "self signed", "issuer"))
    remedy = "; name its CA with --ca-file" if is_unknown else ""
    return f"the certificate of {server} is not valid: {error.verify_message}{remedy}"
