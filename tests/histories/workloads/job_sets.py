"""A client that stores several jobs with one request."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.histories.clients import Client, Outcome, Request
from tests.histories.faults import Injection
from tests.histories.workloads.base import Workload, definition

CHAIN_LENGTH = 3


class JobSets(Workload):
    """`POST /v1/apply` with a chain of new jobs. A success stores all of them, and a rejection none."""

    CLIENTS = 1
    PAUSE_SECONDS = 1.0
    KINDS = ("apply",)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._requests: dict[str, Request] = {}

    def step(self, client: Client) -> None:
        chain = f"chain-{client.new_value()}"
        children = [
            definition(f"{chain}-{number}", parent_jobs=[f"{chain}-{number - 1}"]) for number in range(1, CHAIN_LENGTH)
        ]
        jobs = [definition(f"{chain}-0"), *children]
        self._requests[chain] = client.write("apply", "POST", "/v1/apply", {"jobs": jobs})

    def violations(self, client: Client, injections: Sequence[Injection]) -> list[str]:
        exported = client.read_until_ok("/v1/export").response.json
        stored = Counter(job["name"].rpartition("-")[0] for job in exported)
        return [
            f"{stored[chain]} jobs of {chain} are stored after {request}"
            for chain, request in self._requests.items()
            if request.outcome is not Outcome.UNKNOWN
            if stored[chain] != (CHAIN_LENGTH if request.outcome is Outcome.OK else 0)
        ]
