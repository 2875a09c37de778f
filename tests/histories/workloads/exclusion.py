"""Clients that start jobs that must not overlap. Each process logs when it began and ended."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

from tests.histories.clients import Client, Outcome
from tests.histories.faults import Injection
from tests.histories.workloads.base import Workload, definition, store

JOBS = {
    "lock-0": ("lock", {"lock": "shared", "concurrency": "queue"}),
    "lock-1": ("lock", {"lock": "shared", "concurrency": "queue"}),
    "forbid": ("forbid", {"concurrency": "forbid"}),
}
"""For each job, the group whose processes exclude each other, and the fields that cause it."""

PROCESSES_MIN = 20
"""With fewer processes in a group, the absence of overlaps proves nothing."""


class Exclusion(Workload):
    """Two jobs share a lock, and one forbids overlaps. All run by schedule and on request, on any machine."""

    CLIENTS = 1
    PAUSE_SECONDS = 0.7
    KINDS = ("exclusive run",)

    def prepare(self, client: Client) -> None:
        for name, (group, fields) in JOBS.items():
            command = f"begin=$(date +%s%N); sleep 0.3; echo {group} $begin $(date +%s%N) >> {self.process_log}"
            store(client, definition(name, command, schedule="*/4 * * * * *", **fields))

    def step(self, client: Client) -> None:
        name = client.choices.choice(list(JOBS))
        client.write("exclusive run", "POST", f"/v1/jobs/{name}/run", key=client.key_or_none())

    def finish(self, client: Client) -> None:
        for name in JOBS:
            request = client.write("setup", "PATCH", f"/v1/jobs/{name}", {"disabled": True}, key=client.new_value())
            assert request.outcome is Outcome.OK, request

    def violations(self, client: Client, injections: Sequence[Injection]) -> list[str]:
        found = []
        for group in sorted({group for group, _ in JOBS.values()}):
            intervals = [(int(begin), int(end)) for name, begin, end in self.logged_lines() if name == group]
            print(f"{len(intervals)} processes were subject to `{group}`")
            found += [f"{group}: the processes {pair} overlap" for pair in overlaps(intervals)]
            if len(intervals) < PROCESSES_MIN:
                found.append(f"{group}: only {len(intervals)} processes ran")
        return found


def overlaps(intervals: Iterable[tuple[int, int]]) -> list[tuple[tuple[int, int], tuple[int, int]]]:
    """The intervals that begin before their predecessor ends, each after that predecessor."""
    return [(earlier, later) for earlier, later in pairwise(sorted(intervals)) if later[0] < earlier[1]]
