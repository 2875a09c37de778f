"""Many job definitions as database rows, as an agent would store them if they were posted one by one."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from meshcron.domain.model import SECOND_US, Execution, History, Job, Status, execution_id
from meshcron.formats.rows import ExecutionRow, JobRow, JobStateRow, Loaded, Row
from meshcron.store.files.directory import machine_id
from meshcron.store.store import Store
from meshcron.store.writer import Writer

FIRST_UID = 1_000_000_000
"""Far above the uids that an agent assigns. A uid is the log index of the entry that created the job."""

DAY_US = 86_400 * SECOND_US
GROUP = 1000


def rows(count: int, wall_us: int, runs: int = 0) -> Iterator[tuple[Row, ...]]:
    """Rows for `count` jobs, each as large as the example in the API reference and with `runs` executions in the last
    day. Their next ticks are spread over the day after tomorrow."""
    for number in range(count):
        uid, second = FIRST_UID + number, number % 86_400
        schedule = f"{second % 60} {second // 60 % 60} {second // 3600} * * *"
        job = Job(
            name=f"stored-{number}",
            schedule=schedule,
            command="/usr/bin/uptime",
            owner="Ops team",
            history=History(runs=max(100, runs)),
        )
        due_us = (wall_us // DAY_US + 2) * DAY_US + second * SECOND_US
        yield (
            JobRow(uid, uid, job.name, msgspec.json.encode(job).decode(), True, False, wall_us),
            JobStateRow(uid, 0, wall_us, due_us, runs, 0, wall_us if runs else 0, 0, "success" if runs else "", runs),
            *executions(uid, runs, wall_us),
        )


def executions(uid: int, runs: int, wall_us: int) -> Iterator[ExecutionRow]:
    """Executions spread evenly over the last day. One in fifty has failed."""
    for number in range(runs):
        at_us = wall_us - (runs - number) * (DAY_US // runs) - uid % 60 * SECOND_US
        run_id, failed = f"{uid}-0-{at_us // SECOND_US}", (uid + number) % 50 == 0
        execution = Execution(
            id=execution_id("", run_id, "", 1),
            uid=uid,
            run_id=run_id,
            index=number + 1,
            revision=uid,
            attempt=1,
            trigger="schedule",
            scheduled_wall_us=at_us,
            due_cluster_us=at_us,
            start_by_cluster_us=at_us,
            agent="stored",
            status=Status.FAILED if failed else Status.SUCCESS,
            started_wall_us=at_us,
            finished_wall_us=at_us + SECOND_US,
            exit_code=int(failed),
            output_tail="Thu Jan  1 00:00:00 UTC 1970\n",
            output_bytes=29,
        )
        yield ExecutionRow(execution)


@contextmanager
def opened(directory: Path) -> Iterator[tuple[Store, Loaded]]:
    """The store of a stopped agent, and its content."""
    store = Store(directory, machine_id())
    loaded = store.open(lambda: store.identity)
    try:
        yield store, loaded
    finally:
        store.close()


def write(store: Store, groups: Iterable[tuple[Row, ...]]) -> None:
    failures: list[BaseException] = []
    writer = Writer(
        store,
        on_persisted=lambda n: None,
        on_failure=failures.append,
        on_low_disk=lambda: None,
        hop=lambda callback, *arguments: callback(*arguments),
        clock=time.monotonic,
    )
    writer.start()
    for number, group in enumerate(groups, 1):
        writer.submit(number, group)
    writer.close()
    if failures:
        raise failures[0]


def fill(directory: Path, count: int, runs: int = 0) -> None:
    """Write `count` jobs into the data directory of a stopped agent."""
    jobs = rows(count, time.time_ns() // 1000, runs)
    with opened(directory) as (store, _):
        write(store, (tuple(row for _ in range(GROUP) for row in next(jobs)) for _ in range(count // GROUP)))
