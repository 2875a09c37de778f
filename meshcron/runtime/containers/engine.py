"""Lists the running containers through the machine's `docker` and `podman` commands. `running` blocks."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterable

import msgspec

ENGINES = ("podman", "docker")
"""Podman is first, because `docker` may be a script that calls it."""

SECONDS_MAX = 20.0
"""The timeout for one call. An engine normally needs less than a second, but hangs while its daemon starts."""

SERVICE_LABEL = "com.docker.compose.service"
"""The label in which Docker Compose and podman-compose store the name of the service."""


class Container(msgspec.Struct, frozen=True):
    engine: str
    """The path of the command that lists it."""
    id: str
    name: str
    pid: int
    """The ID of its first process, in the PID namespace of the engine."""
    labels: dict[str, str]

    @property
    def service(self) -> str:
        """The name of its Compose service, or ""."""
        return self.labels.get(SERVICE_LABEL, "")


class Listing(msgspec.Struct, frozen=True):
    containers: list[Container]
    errors: list[str]
    """Why the list may be incomplete: a message for each engine that failed, or that none is installed."""


class _State(msgspec.Struct, rename="pascal"):
    status: str
    pid: int


class _Config(msgspec.Struct, rename="pascal"):
    labels: dict[str, str] | None = None


class _Inspected(msgspec.Struct, rename="pascal"):
    id: str
    name: str
    state: _State
    config: _Config


class _Failed(Exception):
    pass


def running() -> Listing:
    """The running containers of all installed engines, sorted by name."""
    engines = {name: path for name in ENGINES if (path := shutil.which(name))}
    found: dict[str, Container] = {}
    errors = [] if engines else ["neither docker nor podman is in the PATH"]
    for name, path in engines.items():
        try:
            for container in _list(path):
                found.setdefault(container.id, container)
        except _Failed as error:
            errors.append(f"{name} cannot list containers: {error}")
    return Listing(sorted(found.values(), key=lambda container: container.name), errors)


def matching(containers: Iterable[Container], name: str) -> list[Container]:
    """The containers with this name. If there is none, those of the Compose service with this name."""
    containers = list(containers)
    return [one for one in containers if one.name == name] or [one for one in containers if one.service == name]


def _list(engine: str) -> list[Container]:
    listed = _call(engine, "ps", "--quiet", "--no-trunc")
    if listed.returncode:
        raise _failure(listed)
    if not (ids := listed.stdout.split()):
        return []
    inspected = _call(engine, "container", "inspect", *ids)
    try:  # the exit code does not matter: if a container was removed meanwhile, the others are still printed
        found = msgspec.json.decode(inspected.stdout, type=list[_Inspected])
    except msgspec.DecodeError as error:
        raise _failure(inspected) if inspected.returncode else _Failed(f"unexpected output: {error}") from None
    return [
        Container(engine, one.id, one.name.removeprefix("/"), one.state.pid, one.config.labels or {})
        for one in found
        if one.state.status == "running"
    ]


def _call(*command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=SECONDS_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        raise _Failed(f"timed out after {SECONDS_MAX:g} s") from None
    except OSError as error:
        raise _Failed(error.strerror) from None


def _failure(result: subprocess.CompletedProcess[str]) -> _Failed:
    """The error is on the last line, after any warnings."""
    return _Failed(result.stderr.strip().rpartition("\n")[2] or f"exit code {result.returncode}")
