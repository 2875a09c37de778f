"""Generates secrets and IDs, and hashes token secrets."""

from __future__ import annotations

import hashlib
import secrets
import uuid

SECRET_BYTES = 32
"""The entropy of a token secret. It cannot be guessed, so a plain SHA-256 is safe for storage."""


def token_hash(secret: str) -> str:
    """The hex SHA-256 by which a token is stored and looked up."""
    return hashlib.sha256(secret.encode("utf-8", "replace")).hexdigest()


def sign_in_key(sign_in: str) -> str:
    """The idempotency key with which a sign-in to the web UI gets its only device."""
    return token_hash(f"device {sign_in}")[:32]


def session_id(sign_in: str) -> str:
    """The ID of the session of a sign-in, and of its device."""
    return sign_in_key(sign_in)[:16]


def new_secret() -> str:
    """A token secret that needs no quoting in a URL or a shell."""
    return f"mc_{secrets.token_urlsafe(SECRET_BYTES)}"


def new_uuid() -> str:
    """A UUID with 122 cryptographically secure random bits."""
    return str(uuid.UUID(bytes=secrets.token_bytes(16), version=4))


def random_bytes(count: int) -> bytes:
    """Cryptographically secure random bytes."""
    return secrets.token_bytes(count)


def new_id() -> str:
    """A random ID of 16 hex digits."""
    return secrets.token_hex(8)
