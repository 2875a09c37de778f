"""The agent, the sender or both are killed at random moments, while scheduled and manual HTTP jobs send requests.

MESHCRON_FAULT_SEED=N selects other victims and moments.
"""

from __future__ import annotations

import os
import random
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

import psutil
import pytest

from tests.faults.recording_site import RecordingSite, Request, finish_jobs, recording, whole_output
from tests.integration.agent.barriers import waiting
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.runtime.http_paths import senders_of
from tests.integration.runtime.job_processes import alive

pytestmark = pytest.mark.named

SEED = int(os.environ.get("MESHCRON_FAULT_SEED", "1"))
VICTIMS = ["agent", "sender", "both"] * 10
REQUESTS_PER_KILL = 35
"""A sender has sent at least this many requests before a kill."""


@dataclass(frozen=True)
class Job:
    status: int = 200
    seconds: float = 0
    pattern: str = ""
    can_succeed: bool = True
    fields: dict[str, object] = field(default_factory=dict)


JOBS = {
    "quick": Job(),
    "secret": Job(fields={"secrets": ["TOKEN"]}),
    "slow": Job(seconds=0.4),
    "slower": Job(seconds=2.5),
    "retried": Job(seconds=1.2, fields={"retries": 1, "retry_delay": "1s"}),
    "error": Job(status=500, can_succeed=False),
    "slow-error": Job(status=500, seconds=0.7, can_succeed=False),
    "match": Job(pattern=r"begin \S+ end"),
    "early-match": Job(seconds=0.9, pattern=r"beg+in"),
    "mismatch": Job(pattern=r"end \S+ begin", can_succeed=False),
}


@dataclass(frozen=True)
class Kill:
    victim: str
    open_requests: list[Request]
    """The requests that the agent's sender had open."""
    armed: int
    """The number of requests that waited at a start barrier."""


class Trial:
    def __init__(self, agent: RealAgent, site: RecordingSite) -> None:
        self.agent, self.site = agent, site
        self.random = random.Random(SEED)
        self.senders: set[psutil.Process] = set()
        self.killed_senders: set[psutil.Process] = set()
        self.searches: set[psutil.Process] = set()
        self.kills: list[Kill] = []

    def start_agent(self) -> None:
        self.agent.start()
        wait_for(lambda: self.agent.client("GET", "/ready").status == 200, "a ready agent", 60)

    def add_jobs(self) -> None:
        self.agent.call("PUT", "/v1/secrets/TOKEN", {"value": "open sesame"})
        for name, job in JOBS.items():
            config = {"url": self.site.url(job.status, job.seconds), "expectBody": job.pattern}
            fields = {"history": {"runs": 10_000}, **job.fields}
            self.agent.add(name, "", "@every 1s", executor="http", executor_config=config, **fields)

    def run_manually(self) -> None:
        self.agent.call("POST", f"/v1/jobs/{self.random.choice(list(JOBS))}/run")

    def wait_for_busy_sender(self) -> psutil.Process:
        """Start manual runs until the agent's sender has sent enough new requests."""
        first = len(self.site.requests)

        def busy_sender() -> psutil.Process | None:
            self.run_manually()
            time.sleep(0.05)
            self.senders.update(senders := senders_of(self.agent.process.pid))
            counts = Counter(request.client for request in self.site.requests[first:])
            return next((sender for sender in senders if counts[sender] >= REQUESTS_PER_KILL), None)

        return wait_for(busy_sender, "requests of the sender", 60)

    def kill(self, victim: str) -> None:
        """A kill comes just after some manual runs, or around a full second, when the start barrier opens."""
        sender = self.wait_for_busy_sender()
        self.searches.update(sender.children())
        if self.random.random() < 0.5:
            time.sleep(self.random.random())
            for _ in range(3):
                self.run_manually()
            armed = len(waiting(self.agent.directory))
            time.sleep(self.random.uniform(0, 0.02))
        else:
            time.sleep((0.9 - time.time()) % 1)
            armed = len(waiting(self.agent.directory))
            time.sleep(self.random.uniform(0.04, 0.14))
        open_requests = [request for request in self.site.requests if request.is_open and request.client == sender]
        steps = {"agent": [self.agent.kill], "sender": [sender.kill], "both": [self.agent.kill, sender.kill]}[victim]
        for step in self.random.sample(steps, len(steps)):
            step()
        self.kills.append(Kill(victim, open_requests, armed))
        if victim != "agent":
            self.killed_senders.add(sender)
        if victim != "sender":
            self.start_agent()


@pytest.fixture
def trial(tmp_path):
    with recording() as site:
        trial = Trial(RealAgent(tmp_path / "data", "--slots", "200"), site)
        yield trial
        if trial.agent.running:
            trial.agent.kill()
        for process in trial.senders | trial.searches:
            with suppress(psutil.NoSuchProcess):
                process.kill()


def test_30_kills_double_no_request_and_cause_no_false_success(trial):
    trial.start_agent()
    trial.add_jobs()
    for victim in trial.random.sample(VICTIMS, len(VICTIMS)):
        trial.kill(victim)
    executions = finish_jobs(trial.agent, trial.site)
    requests = trial.site.requests
    arrivals = Counter(request.attempt for request in requests)
    successes = {attempt for attempt, execution in executions.items() if execution["status"] == "success"}
    assert arrivals.keys() <= executions.keys()
    completed = [request for request in requests if request.is_completed]
    good = [request for request in completed if JOBS[executions[request.attempt]["job_name"]].can_succeed]
    cut, survived = dict.fromkeys(VICTIMS, 0), dict.fromkeys(VICTIMS, 0)
    for kill in trial.kills:
        cut[kill.victim] += sum(not request.is_completed for request in kill.open_requests)
        survived[kill.victim] += sum(request.attempt in successes for request in kill.open_requests)
    from_senders = sum(request.client in trial.senders for request in requests)
    at_barriers = Counter(kill.victim for kill in trial.kills if kill.armed)
    print(f"\nseed {SEED}: {len(requests)} requests, {from_senders} of them from {len(trial.senders)} senders")
    print(f"kills with open requests: {sum(bool(kill.open_requests) for kill in trial.kills)} of {len(trial.kills)}")
    print(f"kills with requests at a start barrier: {dict(at_barriers)}")
    print(f"open requests that were cut: {cut}; that succeeded: {survived}")
    outcomes = Counter(
        (execution["status"], execution["reason"], f"{arrivals[attempt]} requests")
        for attempt, execution in executions.items()
    )
    print(*(f"{count:5} {outcome}" for outcome, count in outcomes.most_common()), sep="\n")

    assert [attempt for attempt, count in arrivals.items() if count > 1] == []
    assert {execution["status"] for execution in executions.values()} <= {"success", "failed", "lost", "skipped"}
    assert successes - {request.attempt for request in good} == set()
    assert [attempt for attempt in successes if executions[attempt]["output"] != whole_output(attempt)] == []
    unharmed = [request for request in good if request.client and request.client not in trial.killed_senders]
    assert [executions[request.attempt] for request in unharmed if request.attempt not in successes] == []

    assert from_senders > 1000
    assert min(cut["sender"], cut["both"], survived["agent"]) >= 10
    assert set(at_barriers) == set(VICTIMS)

    assert trial.agent.stop() == 0
    assert trial.searches
    wait_for(lambda: not any(alive(process.pid) for process in trial.senders | trial.searches), "the senders' exit")
