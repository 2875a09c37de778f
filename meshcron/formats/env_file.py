"""Writes the format of `docker exec --env-file` and `podman exec --env-file`. It has neither quotes nor escapes."""

from __future__ import annotations

from collections.abc import Mapping

from meshcron.errors import InvalidRequest

LINE_BYTES_MAX = 65_535
"""The longest line that both clients read, without its line break (Go's bufio.MaxScanTokenSize)."""


def env_file(variables: Mapping[str, str]) -> bytes:
    """The content of the file. Raises InvalidRequest, which never contains a value, if it cannot hold a variable."""
    return b"".join(_line(name, value, f"env.{name}") for name, value in variables.items())


def _line(name: str, value: str, path: str) -> bytes:
    refusal = "cannot be passed to a container: "
    if "\n" in value or "\r" in value:
        raise InvalidRequest(path, refusal + "it has a line break", "encode it, for example with base64 -w0")
    try:
        line = f"{name}={value}".encode()
    except UnicodeEncodeError:
        raise InvalidRequest(path, refusal + "it is not UTF-8", "encode it, for example with base64 -w0") from None
    if len(line) > LINE_BYTES_MAX:
        raise InvalidRequest(path, refusal + "it has 64 KiB or more", "mount a file into the container instead")
    return line + b"\n"
