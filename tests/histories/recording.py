"""Lets the clients of all workloads work on a cluster while it suffers one fault after another."""

from __future__ import annotations

import json
import random
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

from tests.histories.clients import Client, History
from tests.histories.cluster import RECOVERY_SECONDS, Cluster
from tests.histories.faults import FAULTS, Injection, inject
from tests.histories.workloads.base import Workload
from tests.integration.agent.real_agent import wait_for

CALM_SECONDS = 2.0
"""The time without a fault before each fault."""

OPEN_STATUSES = ("armed", "waiting", "running")


class Recording:
    def __init__(self, cluster: Cluster, workloads: Sequence[Workload], seed: int) -> None:
        self._cluster, self._workloads, self._seed = cluster, workloads, seed
        self._stopping = threading.Event()
        self.history = History()
        self.injections: list[Injection] = []
        self.admin = Client(cluster, self.history, f"{seed} admin")
        """The client that prepares the workloads, and reads their results."""

    def run(self, requests_min: int) -> None:
        """Inject every fault at least once, and continue until the clients have sent that many requests."""
        for workload in self._workloads:
            workload.prepare(self.admin)
        assignments = [workload for workload in self._workloads for _ in range(workload.CLIENTS)]
        with ThreadPoolExecutor(len(assignments)) as pool:
            clients = [pool.submit(self._work, workload, number) for number, workload in enumerate(assignments)]
            try:
                self._inject_faults(requests_min, clients)
            finally:
                self._stopping.set()
        for client in clients:
            client.result()
        for workload in self._workloads:
            workload.finish(self.admin)
        wait_for(self._have_all_runs_ended, "the end of all runs", RECOVERY_SECONDS)
        self._cluster.wait_until_recovered()

    def _work(self, workload: Workload, number: int) -> None:
        client = Client(self._cluster, self.history, f"{self._seed} {number}")
        while not self._stopping.wait(client.choices.expovariate(1 / workload.PAUSE_SECONDS)):
            workload.step(client)

    def _inject_faults(self, requests_min: int, clients: Sequence[Future[None]]) -> None:
        """Inject all faults in a random order, round after round. Stops early if a client has raised an error."""
        choices = random.Random(self._seed)
        while True:
            for fault in choices.sample(FAULTS, len(FAULTS)):
                time.sleep(CALM_SECONDS)
                is_complete = len(self.injections) >= len(FAULTS) and len(self.history.requests) >= requests_min
                if is_complete or any(client.done() for client in clients):
                    return
                injection = inject(self._cluster, fault, choices)
                self.injections.append(injection)
                print(f"{len(self.history.requests):6} requests after {fault.name} {injection.victim}", flush=True)

    def _have_all_runs_ended(self) -> bool:
        reads = (self.admin.read_until_ok(f"/v1/history?status={status}") for status in OPEN_STATUSES)
        return all(read.response.json == [] for read in reads)

    def save(self, file: Path) -> None:
        """Write the faults and the requests with their responses as lines of JSON, in the order of their beginning."""
        events = [(injection.begin_ns, injection._asdict()) for injection in self.injections]
        events += [(request.call_ns, asdict(request)) for request in self.history.requests]
        with file.open("w") as lines:
            for _, event in sorted(events, key=lambda timed_event: timed_event[0]):
                print(json.dumps(event), file=lines)
