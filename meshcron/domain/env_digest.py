"""Identifies the variables of a run in a URL, where their values must not appear."""

from __future__ import annotations

from collections.abc import Mapping


def env_digest(env: Mapping[str, str]) -> str:
    """The SHA-256 of each `NAME=value` and a NUL byte, sorted by name; "" if there are no variables."""
    import hashlib  # noqa: PLC0415 - it loads OpenSSL, which would slow down the start of `run`

    text = "".join(f"{name}={env[name]}\0" for name in sorted(env))
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest() if env else ""
