"""Lists the running containers through the machine's `docker` and `podman` commands. `running` blocks."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path

import msgspec

from meshcron.domain.constants import PROJECT_SEPARATOR
from meshcron.formats.containers import STARTUP_SECONDS

ENGINES = ("podman", "docker")
"""Podman is first, because `docker` may be a script that calls it."""

SECONDS_MAX = 20.0
"""The timeout for one call. An engine normally needs less than a second, but hangs while its daemon starts."""

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"
"""The labels in which Docker Compose and podman-compose store the names of the project and the service."""

ONE_OFF_LABEL = "com.docker.compose.oneoff"


class Container(msgspec.Struct, frozen=True):
    engine: str
    """The path of the command that lists it."""
    id: str
    name: str
    pid: int
    """The ID of its first process, in the PID namespace of the engine."""
    labels: dict[str, str]
    image: str = ""
    timezone: str = ""
    """Its variable TZ. The other variables are not kept, because they may be secrets."""
    mounts: tuple[str, ...] = ()
    """The source of each mount: a path on the engine's machine."""
    is_starting: bool = False
    """Whether it has just started, and its health check has no result yet."""

    @property
    def service(self) -> str:
        """The name of its Compose service, or ""."""
        return self.labels.get(SERVICE_LABEL, "")

    @property
    def full_service(self) -> str:
        """PROJECT/SERVICE, or "" if it is not part of a Compose project."""
        project = self.labels.get(PROJECT_LABEL, "")
        return project + PROJECT_SEPARATOR + self.service if project and self.service else ""

    @property
    def is_one_off(self) -> bool:
        """Whether `compose run` started it. It has the labels of its service, but does not provide the service."""
        return self.labels.get(ONE_OFF_LABEL, "").lower() == "true"


class Listing(msgspec.Struct, frozen=True):
    containers: list[Container]
    errors: list[str]
    """Why the list may be incomplete: a message for each engine that failed, or that none is installed."""


class _Health(msgspec.Struct, rename="pascal"):
    status: str = ""


class _State(msgspec.Struct, rename="pascal"):
    status: str
    pid: int
    started_at: str = ""
    health: _Health | None = None
    healthcheck: _Health | None = None
    """The name of `health` in older versions of Podman."""


class _Config(msgspec.Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    image: str = ""
    env: list[str] | None = None


class _Mount(msgspec.Struct, rename="pascal"):
    source: str = ""


class _Inspected(msgspec.Struct, rename="pascal"):
    id: str
    name: str
    state: _State
    config: _Config
    mounts: list[_Mount] | None = None


class _Failed(Exception):
    pass


def running() -> Listing:
    """The running containers of all installed engines, sorted by name. One-off containers are left out."""
    engines = {name: path for name in ENGINES if (path := shutil.which(name))}
    found: dict[str, Container] = {}
    errors = [] if engines else ["neither docker nor podman is in the PATH"]
    for name, path in engines.items():
        try:
            for container in _list(path):
                if not container.is_one_off:
                    found.setdefault(container.id, container)
        except _Failed as error:
            errors.append(f"{name} cannot list containers: {error}")
    return Listing(sorted(found.values(), key=lambda container: container.name), errors)


def has_postgres_as_init(container: Container) -> bool:
    """Whether PostgreSQL is a container's first process, and so inherits its orphans. The PID must be visible here.

    If a signal ends such an orphan, the server takes that for a crash of its own, and disconnects all clients
    (github.com/docker-library/postgres/issues/1349).
    """
    try:
        return Path(f"/proc/{container.pid}/comm").read_bytes().strip() in {b"postgres", b"postmaster"}
    except OSError:
        return False


def by_name(containers: Iterable[Container]) -> dict[str, list[Container]]:
    """The containers that each value of a job's `container` refers to. A container's own name hides a service."""
    names: dict[str, list[Container]] = {}
    services: dict[str, list[Container]] = {}
    for container in containers:
        names.setdefault(container.name, []).append(container)
        for service in filter(None, (container.service, container.full_service)):
            services.setdefault(service, []).append(container)
    return services | names


def matching(containers: Iterable[Container], name: str) -> list[Container]:
    """The containers that a name refers to. For many names, use `by_name`."""
    return by_name(containers).get(name, [])


def names_of(listing: Listing) -> dict[str, list[str]]:
    """The value of `MachineContainers.names`."""
    return {
        name: [container.name for container in theirs] for name, theirs in sorted(by_name(listing.containers).items())
    }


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
    return [_container(engine, container) for container in found if container.state.status == "running"]


def _container(engine: str, container: _Inspected) -> Container:
    name, config = container.name.removeprefix("/"), container.config
    timezone = next((entry.removeprefix("TZ=") for entry in config.env or () if entry.startswith("TZ=")), "")
    mounts = tuple(mount.source for mount in container.mounts or ())
    labels, is_starting = config.labels or {}, _is_starting(container.state)
    return Container(
        engine, container.id, name, container.state.pid, labels, config.image, timezone, mounts, is_starting
    )


def _is_starting(state: _State) -> bool:
    health = state.health or state.healthcheck
    return health is not None and health.status == "starting" and _age_seconds(state) < STARTUP_SECONDS


def _age_seconds(state: _State) -> float:
    """How long a container has been running. The clock may have been corrected since, so the uptime limits the age."""
    uptime = time.clock_gettime(time.CLOCK_BOOTTIME)
    try:
        return min(uptime, abs(time.time() - datetime.fromisoformat(state.started_at).timestamp()))
    except ValueError:
        return uptime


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
