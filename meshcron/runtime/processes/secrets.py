"""Gives a job its secrets when its process starts, and removes them when it ends.

Only this module decrypts them. A variable goes into the environment of the process. A file is kept in memory
(/dev/shm), and only the job's user can read it. No secret appears in an argument list or on a disk.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from meshcron.domain.model import Launch
from meshcron.errors import InvalidRequest
from meshcron.vault import Locked, Vault

MEMORY = "/dev/shm"  # noqa: S108 - a folder of a name that nobody can guess is made there, mode 0700
"""A folder that every Linux keeps in memory."""

LINE_BYTES_MIN = 8
"""A line of a secret is also masked on its own if it is at least this long. Programs print values line by line."""


@dataclass(frozen=True, slots=True)
class Opened:
    """The secrets of one execution in plain text. They must not be logged."""

    env: Mapping[str, str] = field(default_factory=dict, repr=False)
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """Path -> content."""
    masked: frozenset[bytes] = field(default_factory=frozenset, repr=False)
    """What the output must not show."""


NONE = Opened()


def open_secrets(launch: Launch, vault: Vault) -> Opened:
    """Open the secrets of an execution. Raises InvalidRequest, which names the remedy and no value."""
    if not launch.secrets:
        return NONE
    env: dict[str, str] = {}
    files: dict[str, bytes] = {}
    masked: set[bytes] = set()
    for secret in launch.secrets:
        remedy = f"meshcron secret set {secret.name}"
        if not secret.sealed:
            raise InvalidRequest(f"secrets.{secret.name}", "the secret was deleted", remedy)
        try:
            value = vault.open(secret.name, secret.sealed, secret.key_name, secret.data_key)
        except Locked as locked:
            raise InvalidRequest(f"secrets.{secret.name}", f"the secret cannot be opened: {locked}", remedy) from None
        masked |= _masked(value.encode())
        if secret.form == "file":
            env[secret.name] = f"{folder_of(launch.execution_id)}/{secret.name}"
            files[env[secret.name]] = value.encode()
        else:
            env[secret.name] = value
    return Opened(env, files, frozenset(masked))


def with_encoded_forms(secrets: Opened, request: str, env: Mapping[str, str]) -> Opened:
    """Also mask the forms in which an http job sends its secrets, because a response may repeat the request."""
    from meshcron.runtime.processes.http_request import encoded_forms  # noqa: PLC0415 - loads urllib.request

    forms = encoded_forms(json.loads(request).get("url", ""), env, secrets.env)
    return replace(secrets, masked=secrets.masked | {form.encode() for form in forms})


def _masked(value: bytes) -> set[bytes]:
    lines = {line.strip() for line in value.splitlines()}
    return {value.strip(b"\r\n")} | {line for line in lines if len(line) >= LINE_BYTES_MIN}


def folder_of(execution_id: str) -> str:
    """The folder for the secret files of an execution."""
    return f"{MEMORY}/meshcron-{execution_id}"


def write_files(execution_id: str, files: Mapping[str, bytes], uid: int, gid: int | None) -> None:
    """Write the secrets that a job gets as files, for its user alone. Raises OSError."""
    if not files:
        return
    folder = folder_of(execution_id)
    os.mkdir(folder, 0o700)  # noqa: PTH102 - fails where somebody has put one there, a link included
    for path, content in files.items():
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            if gid is not None:
                os.fchown(descriptor, uid, gid)
    if gid is not None:
        os.chown(folder, uid, gid)


def remove_files(execution_id: str) -> None:
    """Delete the secret files of a finished execution."""
    folder = folder_of(execution_id)
    with suppress(OSError):
        os.rmdir(folder)  # noqa: PTH106 - mostly there is none, and this says so at once
        return
    if os.path.lexists(folder):
        shutil.rmtree(folder, ignore_errors=True)
