"""A demo cluster for tests and pictures: the real pages and schedules over the API tests' in-memory cluster.

The week of history is computed from the schedules in demo_jobs.py, so runs, counters and chains agree. The clock stands
still.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from random import Random
from threading import Thread
from typing import Any

from msgspec.json import encode
from msgspec.structs import replace
from playwright.sync_api import Browser, Page

from meshcron.api.routes import make_app
from meshcron.api.server import ApiServer, serve
from meshcron.core.due_ticks import next_tick
from meshcron.core.schedule import schedule as grammar
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.domain.acknowledgment import Acknowledgment
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.health import Obstacle, Overdue, RunWarning
from meshcron.domain.model import (
    AWAITS_AGENT,
    Condition,
    Execution,
    Job,
    Resource,
    Status,
    StoredSecret,
    Usage,
    has_tags,
    lowest_count,
    without_counts,
)
from meshcron.domain.notices import SOMETIMES_OFFLINE, Delivery, Receiver
from meshcron.domain.reasons import OVERLAP
from meshcron.formats.audit import Note, Record
from meshcron.migrations.health import health_from_history
from meshcron.service.cluster_views import AgentView, MemberView
from meshcron.service.last_run import LastRuns
from meshcron.service.seen import with_seen
from meshcron.service.sources import Explained
from meshcron.web.routes import ROUTES
from tests.browser.demo_jobs import (
    ACKNOWLEDGED,
    ASLEEP,
    ASLEEP_SINCE_US,
    LEADER,
    MACHINES,
    NOW_US,
    OFFLINE,
    OFFLINE_SINCE_US,
    PLANS,
    VOTERS,
    Plan,
)
from tests.unit.api.api_fake import SECRETS, AgentInfo, FakeCluster
from tests.unit.web.conftest import SETTINGS

CREATED_US = NOW_US - 7 * DAY_US - 2 * HOUR_US - 25 * SECOND_US
"""When the jobs were added."""

STOPPED_US = NOW_US - 3 * DAY_US
"""When the disabled jobs were disabled, and the paused job was paused."""


class DemoCluster(FakeCluster):
    """Six machines and 40 jobs. `nas` leads, `media` is offline, and `laptop` is asleep."""

    def __init__(self, plans: Sequence[Plan] = PLANS) -> None:
        super().__init__()
        self.wall_us, self.leader, self.failed = NOW_US, LEADER, {OFFLINE, ASLEEP}
        names = sorted(MACHINES, key=lambda name: name != LEADER)
        self.names = {f"node-{number}": name for number, name in enumerate(names, 1)}
        self._node_ids = {name: node_id for node_id, name in self.names.items()}
        self.conditions = {
            name: Condition(slots=16, cpus=4, load=0.2 * number, started_wall_us=CREATED_US - number * DAY_US)
            for number, name in enumerate(names, 1)
        }
        self._ends: dict[str, list[tuple[int, bool]]] = defaultdict(list)
        """For each job: when each run ended, and whether it succeeded."""
        for plan in plans:
            self._store(plan.job)
            self._add_history(plan)
        self.rows.sort(key=lambda row: row.scheduled_wall_us)
        self.rows = [replace(row, index=self.index + at) for at, row in enumerate(self.rows, 1)]
        self.index += len(self.rows)
        for plan in plans:
            self._count(plan.job)
        self._add_health()
        self._add_settings()

    # ---- The history ----

    def _add_history(self, plan: Plan) -> None:
        job, random = plan.job, Random(plan.job.name)
        uid, due = self.views[job.name].uid, self._due(job)
        for at, due_us in enumerate(due):
            run_id = f"{uid}-c{due_us:016x}" if job.parent_jobs else f"{uid}-1-{due_us // SECOND_US}"
            if holder := self._holder(job, due_us):
                self.waits[uid] = {run_id: f"lock {job.lock} is held by {holder}"}
                self.add_waiting(job.name, run_id, due_us=due_us)
                continue
            rows: list[Execution] = []
            for machine in self._machines(job, random):
                if plan.hangs and len(due) - 1 - at <= plan.hangs:
                    self._hang(self._execution(plan, run_id, due_us, machine, random))
                    continue
                fails = len(due) - 1 - at in plan.fails and plan.fails_on in {"", machine}
                first = self._execution(plan, run_id, due_us, machine, random, fails=fails)
                if plan.memory_mib and first.finished_wall_us and len(due) - 1 - at not in plan.unmeasured:
                    first = replace(first, usage=_usage(plan, first))
                rows.append(self._warned(plan, first) if len(due) - 1 - at in plan.warns else first)
                if fails and job.retries:
                    rows.append(self._execution(plan, run_id, due_us, machine, random, retry_of=first))
            self.rows += rows
            if rows and all(row.finished_wall_us for row in rows):
                results = {row.agent: row.status for row in rows}.values()
                self._ends[job.name].append((max(row.finished_wall_us for row in rows), {*results} == {Status.SUCCESS}))

    def _warned(self, plan: Plan, row: Execution) -> Execution:
        output, code = f"{row.output_tail}{plan.error}\n", plan.job.warning_exit_codes[0]
        self.outputs[row.id] = output.encode()
        return replace(row, has_warning=True, exit_code=code, output_tail=output, output_bytes=len(output))

    def _hang(self, row: Execution) -> None:
        """Adds a run that never ends, or one that is skipped because of it."""
        row = replace(row, finished_wall_us=0, exit_code=None, output_tail="", output_bytes=0)
        if row.uid in self.obstacles:
            self.rows.append(replace(row, status=Status.SKIPPED, reason=OVERLAP, started_wall_us=0))
        else:
            self.rows.append(replace(row, status=Status.RUNNING))
            self.obstacles[row.uid] = Obstacle(f"still running on {row.agent}", row.run_id, row.scheduled_wall_us)

    def _due(self, job: Job) -> list[int]:
        """When the runs of a job were due, as far as its history keeps them."""
        if job.parent_jobs:
            nights = zip(*(self._ends[parent] for parent in job.parent_jobs), strict=True)
            return [max(ends)[0] for ends in nights if all(ok == (job.when == "success") for _, ok in ends)]
        schedule, due = job_schedule(job, CREATED_US), list[int]()
        tick = schedule.latest_before(STOPPED_US if job.disabled or job.paused_until else NOW_US, CREATED_US)
        while tick and len(due) < job.history.runs:
            due.append(tick)
            tick = schedule.latest_before(tick - 1, CREATED_US)
        return due[::-1]

    def _holder(self, job: Job, due_us: int) -> str:
        """Returns the run that took the job's lock before `due_us` and still holds it, or an empty string."""
        for row in self.rows if job.lock else ():
            name = self.job_name(row.uid) if row.status is Status.RUNNING and row.started_wall_us < due_us else None
            if name and self.views[name].job.lock == job.lock:
                return self.lock_holders.setdefault(job.lock, f"{name} on {row.agent}")
        return ""

    def _machines(self, job: Job, random: Random) -> list[str]:
        wanted = without_counts(job.tags)
        names = [name for name, tags in MACHINES.items() if has_tags(wanted, tags, _facts(name))]
        return random.sample(names, lowest_count(job.tags) or len(names)) or [""]

    def _execution(
        self,
        plan: Plan,
        run_id: str,
        due_us: int,
        machine: str,
        random: Random,
        *,
        fails: bool = False,
        retry_of: Execution | None = None,
    ) -> Execution:
        job = plan.job
        row = Execution(
            id=f"{random.getrandbits(128):032x}",
            uid=self.views[job.name].uid,
            run_id=run_id,
            index=0,
            revision=1,
            attempt=2 if retry_of else 1,
            trigger="retry" if retry_of else "parent" if job.parent_jobs else "schedule",
            scheduled_wall_us=due_us,
            due_cluster_us=due_us,
            start_by_cluster_us=0,
            node_id=self._node_ids.get(machine, ""),
            agent=machine,
        )
        if not machine:
            return replace(row, status=Status.SKIPPED, reason="no agent matches its tags")
        if machine == OFFLINE and due_us > OFFLINE_SINCE_US:
            return replace(row, reason=AWAITS_AGENT, trigger="catch_up")
        started_us = (retry_of.finished_wall_us if retry_of else due_us) + random.randrange(2000, 9000)
        took_us = int(plan.seconds * random.uniform(0.85, 1.15) * (0.3 if fails else 1) * SECOND_US)
        status, exit_code = (Status.FAILED, plan.exit_code) if fails else (Status.SUCCESS, 0)
        if exit_code is None:
            status, took_us = Status.TIMEOUT, job.timeout_us
        lines = [*plan.output.splitlines()[:-1], plan.error] if fails else plan.output.splitlines()
        output = "".join(f"{line}\n" for line in lines if line)
        if started_us + took_us > NOW_US:
            return replace(row, status=Status.RUNNING, started_wall_us=started_us)
        self.outputs[row.id] = output.encode()
        return replace(
            row,
            status=status,
            reason=f"exit code {exit_code}" if exit_code else "",
            started_wall_us=started_us,
            finished_wall_us=started_us + took_us,
            exit_code=exit_code,
            signal=15 if exit_code is None else None,
            output_tail=output,
            output_bytes=len(output),
        )

    def _count(self, job: Job) -> None:
        """Sets the counters of a job from its history."""
        view = self.views[job.name]
        rows = [row for row in self.rows if row.uid == view.uid]
        ended = sorted((row for row in rows if row.status.final), key=lambda row: row.finished_wall_us)
        good = [row.finished_wall_us for row in ended if row.status is Status.SUCCESS]
        bad = [row for row in ended if row.status in {Status.FAILED, Status.TIMEOUT}]
        schedule = job_schedule(job, CREATED_US)
        first_us = rows[0].scheduled_wall_us if len(rows) >= job.history.runs else CREATED_US
        if job.name == ACKNOWLEDGED:
            job = with_seen(
                job, Acknowledgment(bad[-1].run_id, "admin", NOW_US - HOUR_US // 4, bad[-1].finished_wall_us)
            )
        self.views[job.name] = replace(
            view,
            job=job,
            created_wall_us=CREATED_US,
            next_wall_us=next_tick(schedule, job, NOW_US) or None,
            success_count=len(good) + (schedule.count_between(CREATED_US, first_us - 1, 20_000) or 0),
            error_count=len(bad),
            last_success_wall_us=max(good, default=0),
            last_error_wall_us=bad[-1].finished_wall_us if bad else 0,
            last_status=str(ended[-1].status) if ended else "",
            open_runs=len({row.run_id for row in rows if not row.status.final}),
            dependents=tuple(name for name, other in self.views.items() if job.name in other.job.parent_jobs),
        )

    def _add_health(self) -> None:
        """Derives the health records from the history, as an upgraded cluster does. A job that hangs is overdue."""
        service = self.service()
        for attrs in service.all_job_attributes():
            health = health_from_history(service, LastRuns(service), attrs)
            overdue = Overdue(NOW_US - HOUR_US // 2, self.index, True) if attrs.uid in self.obstacles else None
            for last in self.history(filters={"uid": attrs.uid}, offset=0, limit=1):
                if last.warning_code is not None:
                    health = replace(health, warning=RunWarning(last.warning_code, last.run_id, last.agent))
            self.health.put(replace(health, overdue=overdue, success_wall_us=attrs.last_success_wall_us))

    def _add_settings(self) -> None:
        with ThreadPoolExecutor(1) as thread:  # Playwright runs an event loop in this thread
            reading = self.read_calendar("2030-04-19\n2030-05-01\n2030-12-24..2031-01-01")
            days = thread.submit(asyncio.run, reading).result()[0]
        phone = Receiver(kind="webhook", to="https://ntfy.example.org/homelab")
        mail = Receiver(kind="mail", to="admin@example.org", server="smtp://mail.example.org:587")
        secret = StoredSecret(sealed="sealed", data_key="key", changed_wall_us=CREATED_US, by="admin")
        for one in (
            Resource("calendar", "holidays", days),
            Resource("receiver", "phone", encode(phone).decode()),
            Resource("receiver", "mail", encode(mail).decode()),
            Resource("secret", "RESTIC_PASSWORD", encode(secret).decode()),
        ):
            self.resources[one.kind, one.name] = one
        self.delivered = [Delivery(receiver="phone", at_wall_us=NOW_US - HOUR_US // 2)]
        actor, bare = f"admin@192.168.1.50 via {LEADER}", Job(name="old-nas-sync", schedule="")
        self.audited = [
            Record(1, Note(actor, STOPPED_US, "job.change", bare.name), bare, replace(bare, disabled=True)),
            Record(2, Note(actor, NOW_US - HOUR_US // 4, "job.seen", ACKNOWLEDGED)),
        ]

    # ---- Where the demo is closer to a real cluster than FakeCluster ----

    def named(self, name: str) -> AgentInfo | None:
        view = self.views.get(name)
        return view and AgentInfo(view, [row for row in self.rows if row.uid == view.uid and not row.awaits_agent])

    @property
    def open(self) -> Mapping[str, Execution]:
        return {id_: row for id_, row in super().open.items() if not row.awaits_agent}

    def history(self, *, filters: Mapping[str, object], offset: int, limit: int) -> list[Execution]:
        return list(islice((row for row in reversed(self.rows) if self._passes(row, filters)), offset, offset + limit))

    def agent_view(self) -> AgentView:
        backup_us = NOW_US - 7 * HOUR_US
        return replace(super().agent_view(), name=LEADER, tags=MACHINES[LEADER], last_backup_wall_us=backup_us)

    def member_views(self) -> Sequence[MemberView]:
        running = [row.agent for row in self.rows if row.status is Status.RUNNING]
        since_us = {ASLEEP: ASLEEP_SINCE_US}
        views = (
            replace(
                one,
                address=f"192.168.1.{number}",
                url=f"http://192.168.1.{number}:8080",
                tags=MACHINES[one.name],
                facts=_facts(one.name),
                voter=one.name in VOTERS,
                running=running.count(one.name),
                silent_us=self.wall_us - since_us.get(one.name, OFFLINE_SINCE_US)
                if one.name in self.failed
                else one.silent_us,
            )
            for number, one in enumerate(super().member_views(), 10)
        )
        return sorted(views, key=lambda one: one.name)

    async def containers(self, seconds: float):
        return [replace(listing, machine=LEADER) for listing in await super().containers(seconds)]

    def explain(self, schedule: str, timezone: str, name: str, count: int, *, crontab_days: bool = False) -> Explained:
        parsed = grammar.parse(schedule, timezone=timezone, name=name, anchor_us=CREATED_US, crontab_days=crontab_days)
        found = grammar.explain(parsed, self.wall_us, count)
        return Explained(schedule, found.timezone, found.words, found.next_us, parsed.interval_us)

    def coming(self, name: str, count: int, until_us: int | None = None) -> tuple[int, ...]:
        return self.coming_of(self.views[name].job, count)

    def coming_of(self, job: Job, count: int) -> tuple[int, ...]:
        return tuple(grammar.next_n(job_schedule(job, CREATED_US), max(self.wall_us, job.paused_until), count))


def _usage(plan: Plan, row: Execution) -> Usage:
    random = Random(row.id)
    cpu_us = (row.finished_wall_us - row.started_wall_us) * random.uniform(0.3, 0.4)
    return Usage(int(cpu_us), int(plan.memory_mib * 2**20 * random.uniform(0.8, 1.2)))


def _facts(machine: str) -> dict[str, str]:
    architecture = "aarch64" if machine == "pi" else "x86_64"
    mac = f"52:54:00:1a:2b:{len(machine):02x}@192.168.1.0/24,52:54:00:3c:4d:{len(machine):02x}@10.10.0.0/16"
    facts = {"meshcron.host": machine, "meshcron.os": "linux", "meshcron.arch": architecture, "meshcron.mac": mac}
    return facts | ({SOMETIMES_OFFLINE: "true"} if machine == ASLEEP else {})


@contextmanager
def served(cluster: FakeCluster) -> Iterator[str]:
    """Serves the pages of a cluster on loopback, in a thread. Yields the URL, without a slash at the end."""
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()

    async def start() -> ApiServer:
        app = make_app(
            cluster.service(),
            replace(SETTINGS, agent=cluster.agent_view().name, gate_key=lambda: bytes(32)),
            wall_clock_us=lambda: cluster.wall_us,
            monotonic=lambda: cluster.monotonic_seconds,
            more_routes=ROUTES,
            try_receiver=cluster.try_receiver,
        )
        return serve(app, "127.0.0.1", 0)

    async def stop() -> None:
        server.stop()
        await server.close_all_connections()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    server = asyncio.run_coroutine_threadsafe(start(), loop).result()
    try:
        yield f"http://127.0.0.1:{server.port}"
    finally:
        asyncio.run_coroutine_threadsafe(stop(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@contextmanager
def signed_in(browser: Browser, url: str, **options: Any) -> Iterator[Page]:
    """The Overview as an admin sees it. `options` are those of a browser context; paths are relative to `url`."""
    context = browser.new_context(base_url=url, **options)
    try:
        page = context.new_page()
        page.goto("/ui/login")
        page.locator("[name=token]").fill(SECRETS["admin"])
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url("**/ui/")
        yield page
    finally:
        context.close()
