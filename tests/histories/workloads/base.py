"""What all workloads have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.histories.clients import Client, Outcome
from tests.histories.cluster import ONE_MACHINE
from tests.histories.faults import Injection


def definition(name: str, command: str = "true", **fields: object) -> dict[str, Any]:
    """A job that runs on any one machine, by default only on request."""
    return {"name": name, "schedule": "@manually", "shell": True, "command": command, "tags": ONE_MACHINE, **fields}


def store(client: Client, job: dict[str, Any]) -> None:
    request = client.write("setup", "PUT", f"/v1/jobs/{job['name']}", job, key=client.new_value())
    assert request.outcome is Outcome.OK, request


class Workload(ABC):
    """What some of the clients do, and what must hold afterwards."""

    CLIENTS: int
    PAUSE_SECONDS: float
    """The mean time between two steps of a client."""
    KINDS: tuple[str, ...]
    """The kinds of its requests. Each must succeed often enough, or the history proves nothing."""

    def __init__(self, directory: Path) -> None:
        self.process_log = directory / f"{type(self).__name__}.txt"
        """The file to which each process of its jobs appends a line."""

    def logged_lines(self) -> list[list[str]]:
        """The words of each line that a process has logged."""
        return [line.split() for line in self.process_log.read_text().splitlines()]

    def prepare(self, client: Client) -> None:  # noqa: B027 - optional
        """Create what the steps need. It is called before the first fault."""

    @abstractmethod
    def step(self, client: Client) -> None:
        """Send the next requests. All clients of the workload call this concurrently."""

    def finish(self, client: Client) -> None:  # noqa: B027 - optional
        """It is called after the last step, when the cluster has recovered. Runs may still be open."""

    def violations(self, client: Client, injections: Sequence[Injection]) -> list[str]:
        """Describe what went wrong. It is called when all runs have ended."""
        return []
