"""Explains why the TLS handshake with a receiver's server failed."""

from __future__ import annotations

import ssl


def explained(error: ssl.SSLError, server: str) -> str:
    """Describe why the TLS handshake with a server failed."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return f"{server} does not speak TLS: {error.reason}"
    is_unknown = any(word in error.verify_message for word in ("self-signed", "self signed", "issuer"))
    remedy = "; name its CA with --ca-file" if is_unknown else ""
    return f"the certificate of {server} is not valid: {error.verify_message}{remedy}"
