"""What the containers of a machine show about how Ofelia ran their jobs, and what they leave in doubt.

Ofelia 0.3, Ofelia 0.4 and the fork netresearch/ofelia read the same labels differently.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from meshcron.cli.jobs.typed_schedule import CRON_FIELDS, is_schedule
from meshcron.runtime.containers.engine import Container
from meshcron.text.ofelia import CONTAINER_USER, EXEC, Labelled, labelled_jobs

ORIGINAL = "mcuadros/ofelia"
FORK = "netresearch/ofelia"

PREREQUISITE_KEYS = frozenset({"depends-on", "env-file", "env-from"})
"""Keys that are not imported, and without which the command would run at another time or with other variables."""

FORK_KEYS = PREREQUISITE_KEYS | {"working-dir", "on-success", "on-failure"}
"""Keys of a job that only the fork reads."""

KNOWN_LABEL = re.compile(r"ofelia\.(?:enabled|service|job-[^.]*\..*)")

SOCKETS = frozenset({"docker.sock", "podman.sock"})
ZONE_FILES = ("/etc/localtime", "/usr/share/zoneinfo/")


class Setup:
    """The running containers, with Ofelia's own among them."""

    def __init__(self, containers: Sequence[Container]) -> None:
        self.containers = {container.name: container for container in containers}
        self.jobs = [job for container in containers for job in labelled_jobs(container.name, container.labels)]
        claimed = [container for container in containers if _is_scheduler(container)]
        self.schedulers = [container for container in claimed if _has_socket(container)] or claimed
        """Ofelia's own containers. None has the socket if Ofelia uses a proxy."""
        self._forks = [scheduler for scheduler in self.schedulers if _is_fork(scheduler)]
        self._only_forks = bool(self._forks) and self._forks == self.schedulers
        self._has_original = any(ORIGINAL in scheduler.image for scheduler in self.schedulers)
        self._has_fork = bool(self._forks) or (not self._has_original and any(map(_needs_fork, self.jobs)))
        self._namesakes: dict[tuple[str, str], list[str]] = defaultdict(list)
        for job in self.jobs:
            if job.kind == EXEC:
                self._namesakes[self._identity(job)].append(job.container)

    @property
    def default_user(self) -> str:
        """The user of a job that has no label for it."""
        return "nobody" if self._has_fork else "root"

    def timezone(self) -> str:
        """The time zone of the schedules; "" = UTC. Raises ValueError with the reason why it is unknown."""
        for scheduler in self.schedulers:
            if not scheduler.timezone and any(source.startswith(ZONE_FILES) for source in scheduler.mounts):
                raise ValueError(f"the container {scheduler.name} takes it from a mounted file")
        zones = {scheduler.timezone.removeprefix(":") for scheduler in self.schedulers}
        if len({zone or "UTC" for zone in zones}) > 1:
            raise ValueError("its containers have different values of TZ")
        if (zone := max(zones, default="")) and not is_schedule(f"TZ={zone} @daily"):
            raise ValueError(f"TZ={zone} is not the name of a zone")
        return zone

    def settings(self) -> list[str]:
        """The labels for Ofelia that belong to no job, such as its alerts, or a typo. Their values may be secrets."""
        enabled = [
            container for container in self.containers.values() if container.labels.get("ofelia.enabled") == "true"
        ]
        labels = {label for container in (*self.schedulers, *enabled) for label in container.labels}
        return sorted(label for label in labels if label.startswith("ofelia.") and not KNOWN_LABEL.fullmatch(label))

    def readings(self, schedule: str) -> dict[str, str]:
        """Each meaning that a schedule may have had, by the versions that read it so; by "" if there is only one."""
        fields = schedule.split()
        if len(fields) != CRON_FIELDS or schedule.startswith(("@", "TZ=", "CRON_TZ=")) or self._only_forks:
            return {"": schedule}
        return {"Ofelia 0.3 (seconds first)": f"{schedule} *", "Ofelia 0.4 or the fork (minutes first)": schedule}

    def doubts(self, job: Labelled) -> Iterator[str]:
        """The reasons why an imported job might not do what Ofelia did."""
        yield from self._doubts_about_container(job)
        if len(names := self._namesakes[self._identity(job)]) > 1:
            yield f"{', '.join(names)} have a job with this name, and most versions of Ofelia run only one of them"
        readings = self.readings(job.values["schedule"].strip()).values()
        if len(readings) > 1 and any(map(is_schedule, readings)):
            yield "the versions of Ofelia differ on whether five fields begin with the second or the minute"
        if self._has_original and (job.values.get("working-dir") or job.values.get("user") == CONTAINER_USER):
            yield f"working-dir and user={CONTAINER_USER} are features of {FORK}, but {ORIGINAL} is running"
        if keys := sorted(PREREQUISITE_KEYS & job.values.keys()):
            yield f"it needs {', '.join(keys)}. Use --parent for a dependency, and --env or --secret for variables"
        if keys := [key for key in job.unsupported if key not in PREREQUISITE_KEYS]:
            yield f"these labels cannot be imported: {', '.join(keys)}"
        if not job.values.get("user") and (why := self._why_user_is_unknown()):
            yield f"its user is unknown: {why}. Check --user"

    def _doubts_about_container(self, job: Labelled) -> Iterator[str]:
        holder = self.containers[job.container]
        if job.target != job.container and not (_is_scheduler(holder) and _has_socket(holder)):
            yield (
                f"it runs in another container, and {holder.name} is not an Ofelia with the engine's socket mounted. "
                "Its image may have set the labels"
            )
        elif job.target not in self.containers:
            yield f"no running container has the name {job.target}"
        elif _is_scheduler(holder) and not job.values.get("container"):
            yield "it is on Ofelia's own container and has no label container, so Ofelia cannot run it"

    def _why_user_is_unknown(self) -> str:
        if self._forks and not self._only_forks:
            return f"{FORK} uses nobody, and the other Ofelia on this machine may use root"
        for fork in self._forks:
            if "ofelia.default-user" in fork.labels:
                return f"{fork.name} has the label ofelia.default-user"
            if FORK not in fork.image or "org.opencontainers.image.vendor" not in fork.labels:
                return f"{FORK} uses nobody, but {fork.name} has an old or modified image"
            if any(
                not _is_socket(path) and not path.startswith((*ZONE_FILES, "/etc/timezone")) for path in fork.mounts
            ):
                return f"{FORK} uses nobody, unless a file that is mounted in {fork.name} sets default-user"
        return ""

    def _identity(self, job: Labelled) -> tuple[str, str]:
        """What Ofelia keeps one job for: the name. The fork prefixes it with the service or the container."""
        holder = self.containers[job.container]
        return (holder.service or holder.name) if self._only_forks else "", job.name


def _is_scheduler(container: Container) -> bool:
    return container.labels.get("ofelia.service") == "true"


def _has_socket(container: Container) -> bool:
    """Whether it controls the engine already. An image can set labels, but not the source of a mount."""
    return any(map(_is_socket, container.mounts))


def _is_socket(path: str) -> bool:
    return PurePosixPath(path).name in SOCKETS


def _is_fork(container: Container) -> bool:
    return FORK in container.image or FORK in container.labels.get("org.opencontainers.image.source", "")


def _needs_fork(job: Labelled) -> bool:
    return job.kind == "job-compose" or job.values.get("user") == CONTAINER_USER or bool(FORK_KEYS & job.values.keys())
