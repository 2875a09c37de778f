"""The agent that `scripts/bench calls` measures, and its seeded data."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
from random import Random
from typing import Any

import msgspec
from agents import LOOPBACK, Agent, wait_until
from call_agent import shared_integers
from stored_jobs import DAY_US, opened, write

from meshcron.domain.model import SECOND_US, Execution, Member, Status, execution_id
from meshcron.formats.rows import ExecutionRow, JobStateRow, MemberRow, Row

NAME = "machine-1"
HERE = {"meshcron.host": NAME}
SETTLE_SECONDS = 300.0
OUTPUT_LINE = r"\033[32mline\033[0m %06d of a long output\n"
DAYS = "\n".join(str(date(2040, 1, 1) + timedelta(days=10 * number)) for number in range(100))


@dataclass(frozen=True)
class Size:
    """The amounts of data, for `factor` times the usual size."""

    factor: int

    @property
    def jobs(self) -> int:
        return 100 * self.factor

    @property
    def runs(self) -> int:
        return 10_000 * self.factor

    @property
    def machines(self) -> int:
        return 10 * self.factor

    @property
    def chain(self) -> int:
        return self.jobs // 4

    @property
    def long_history(self) -> int:
        return self.runs // 5

    @property
    def output_lines(self) -> int:
        return 20_000 * self.factor


class TimedAgent(Agent):
    """An agent that times the steps of its loop. It finds only a stub of a container engine, without containers."""

    def __init__(self, directory: Path, bytecode: Path, path: str) -> None:
        flags = "--no-mdns", "--tag", "role=web", "--notify-local", "127.0.0.1"
        super().__init__(NAME, directory / NAME, bytecode, *LOOPBACK, *flags)
        self._step_file = directory / "longest-step"
        self._step_file.write_bytes(bytes(16))
        longest_ns = shared_integers(self._step_file)
        self.longest_step_ns, self.longest_release_ns = longest_ns[:1], longest_ns[1:]
        self.prefix = ["env", f"PATH={path}"]

    def _command_line(self) -> list[str]:
        line = super()._command_line()
        module = line.index("-m")
        line[module : module + 2] = str(Path(__file__).with_name("call_agent.py")), str(self._step_file)
        return line

    def start(self) -> None:
        super().start()
        wait_until("a leader", lambda: self.leader_and_term()[0], SETTLE_SECONDS)

    def log_since(self, offset: int) -> bytes:
        with self._log.open("rb") as log:
            log.seek(offset)
            return log.read()

    def settle(self) -> None:
        wait_until("the end of all runs", self.settled, SETTLE_SECONDS)

    def run(self, job: str) -> None:
        self.call("POST", f"/v1/jobs/{job}/run-on", {"agents": [NAME]})


def schedule(random: Random) -> str:
    """An hourly, daily or weekly schedule that is not due in the next 25 minutes, so that no run disturbs a call."""
    minute, hour = (time.gmtime().tm_min + random.randint(26, 58)) % 60, random.randrange(24)
    return f"{minute} " + random.choice(["* * * *", f"{hour} * * *", f"{hour} * * 1-5", f"{hour} * * 0"])


def definitions(size: Size, random: Random) -> Iterator[dict[str, Any]]:
    """A chain, three special jobs, and ordinary ones. Of those, one in ten fails, and one in five is for an offline
    machine."""
    base = {"command": "true", "timezone": "UTC", "tags": HERE}
    yield base | {"name": "chain-1", "schedule": schedule(random)}
    for number in range(2, size.chain + 1):
        yield base | {"name": f"chain-{number}", "parent_job": f"chain-{number - 1}"}
    hourly = f"{schedule(random).split()[0]} * * * *"
    yield base | {"name": "long-history", "schedule": hourly, "history": {"runs": size.long_history}}
    command = f"printf '{OUTPUT_LINE}' $(seq {size.output_lines}); echo last line"
    yield base | {"name": "long-output", "schedule": schedule(random), "command": command}
    yield base | {"name": "excluded", "schedule": "* 3 * * *", "blackout": ["02:00-05:00"]}
    for number in range(1, size.jobs - size.chain - 2):
        offline = {"meshcron.host": f"machine-{random.randint(2, size.machines)}"}
        job = base | {
            "name": f"job-{number}",
            "schedule": schedule(random),
            "command": f"echo 'error: disk {number} is full' >&2; exit 1" if random.random() < 0.1 else "echo done",
            "timezone": random.choice(["UTC", "Europe/Berlin", "America/New_York"]),
            "owner": f"team {random.randrange(10)}",
            "tags": random.choice([HERE, {"role": "web"}, {"role": "web:1"}, {}, offline]),
        }
        yield job | random.choice([{}, {}, {"skip": ["holidays"]}, {"secrets": ["PASSWORD"]}, {"retries": 0}])


def history(state: JobStateRow, runs: int, size: Size, random: Random) -> Iterator[Row]:
    """A job's runs in the last 1 to 25 days, on random machines. One in twenty has failed."""
    now_us, failures = time.time_ns() // 1000, 0
    interval_us = random.choice([1, 4, 25]) * DAY_US // runs
    first_us = now_us - runs * interval_us - random.randrange(60, 3600) * SECOND_US
    for number in range(runs):
        at_us = (first_us + number * interval_us) // SECOND_US * SECOND_US
        run_id, machine = f"{state.uid}-0-{at_us // SECOND_US}", random.randint(2, size.machines)
        failed = random.random() < 0.05
        failures += failed
        output = "error: connection refused\n" if failed else "copied a file\n" * random.randrange(20)
        execution = Execution(
            id=execution_id("", run_id, node_id(machine), 1),
            uid=state.uid,
            run_id=run_id,
            index=number + 1,
            revision=state.uid,
            attempt=1,
            trigger="schedule",
            scheduled_wall_us=at_us,
            due_cluster_us=at_us,
            start_by_cluster_us=at_us,
            node_id=node_id(machine),
            agent=f"machine-{machine}",
            status=Status.FAILED if failed else Status.SUCCESS,
            started_wall_us=at_us,
            finished_wall_us=at_us + random.randrange(30 * SECOND_US),
            exit_code=int(failed),
            output_tail=output,
            output_bytes=len(output),
            run_failed=failed,
        )
        yield ExecutionRow(execution)
    yield msgspec.structs.replace(state, success_count=runs - failures, error_count=failures, recorded=runs)


def node_id(machine: int) -> str:
    return f"{machine:032x}"


def store_history(agent: TimedAgent, size: Size, random: Random) -> None:
    """Write the runs and the other machines into the database of a stopped agent."""
    with opened(agent.directory) as (store, loaded):
        names = {job.uid: job.name for job in loaded.jobs}
        usual = (size.runs - size.long_history) // (size.jobs - 1)
        members = tuple(
            MemberRow(Member(node_id=node_id(one), name=f"machine-{one}", number=one, can_vote=False, voter=False))
            for one in range(2, size.machines + 1)
        )
        histories = (
            tuple(history(state, size.long_history if names[state.uid] == "long-history" else usual, size, random))
            for state in loaded.job_states
        )
        write(store, [members, *histories])


def seed(agent: TimedAgent, size: Size, random: Random, webhook: str) -> None:
    """Fill a new agent, and leave it running. Jobs run once for real, which gives them their health records."""
    agent.start()
    agent.call("PUT", "/v1/calendars/holidays", {"text": DAYS})
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "correct horse"})
    agent.call("PUT", "/v1/notify/hook", {"kind": "webhook", "to": webhook, "every_job": False})
    jobs = list(definitions(size, random))
    for job in jobs:
        agent.call("POST", "/v1/jobs", job)
    agent.stop()
    store_history(agent, size, random)
    agent.start()
    for job in jobs:
        is_here = job["tags"].get("meshcron.host", NAME) == NAME
        if is_here and "parent_job" not in job and job["name"] != "long-history":
            agent.run(job["name"])
    last = f"/v1/history?job=chain-{size.chain}&agent={NAME}&status=success"
    wait_until("the end of the chain", lambda: agent.call("GET", last), SETTLE_SECONDS, 0.5)
    agent.settle()
