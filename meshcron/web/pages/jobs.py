"""The Jobs page: lists jobs, filters them by state, tag and search words, and acts on many jobs at once."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from types import MappingProxyType
from typing import Any, ClassVar

from msgspec import Struct

from meshcron.domain.model import Status, without_counts
from meshcron.domain.reasons import Reason, reason_of
from meshcron.domain.results import FAILURES
from meshcron.errors import Conflict, InvalidRequest, MeshcronError
from meshcron.service.actions.jobs import (
    delete_job,
    set_disabled,
)
from meshcron.service.actions.runs import run_job
from meshcron.service.job_cache import JOBS_MAX
from meshcron.service.reads.day import last_end_us
from meshcron.service.seen import seen_of
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import RunSummary, is_late, usual_us
from meshcron.web.page import Page
from meshcron.web.widgets import charts, links, where
from meshcron.web.widgets.markup import Markup
from meshcron.web.widgets.text import schedule_words

PAGE_JOBS = 100
"""Jobs on one page."""

GROUPS = MappingProxyType(
    {"": "All", "failed": "Need you", "late": "Late", "running": "Running", "ok": "Ok", "disabled": "Off"}
)
"""State filter -> label. Jobs that never ran appear only under "All"."""

ORDER = ("failed", "late", "running", "new", "ok", "disabled")
"""The order of the groups in the list."""

OPEN_MAX = 1000

OFFLINE_REASONS = frozenset({Reason.AGENT_DOWN, Reason.AGENT_DOWN_SUPERSEDED})

SLICE = 50
"""Jobs looked at in one turn of the loop: up to 5 ms where somebody searches the words of their schedules."""

SORTS: MappingProxyType[str, Callable[[JobAttributes], Any]] = MappingProxyType(
    {
        "name": lambda facts: facts.job.name,
        "last": lambda facts: -last_end_us(facts),
        "next": lambda facts: facts.next_wall_us or 2**63,
    }
)


class ListedJob(Struct, frozen=True):
    """One job of the list."""

    facts: JobAttributes
    state: str
    words: str
    last_us: int
    """The time of the run that `state` describes, 0 = there is none."""
    waiting: str
    """Names the offline machines that have missed a run, or the lock that a run waits for."""
    bars: Markup
    """Its last runs."""
    usual_us: int
    next_us: int
    can_wait: bool
    """True if a user marked the last failure as seen."""


class JobsPage(Page):
    """`/ui/jobs?status=&tag=&q=&sort=&from=`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Jobs"

    async def get(self) -> None:
        """One page of the list."""
        query, job_cache, now_us = self.query, self.job_cache, self.context.wall_clock_us()
        words, tag, status = query.text("q") or "", query.text("tag") or "", query.text("status") or ""
        sort, begin = query.text("sort") or "", query.whole("from") or 0
        jobs, late = job_cache.jobs(), self._late(now_us)
        awaited = await self._awaited(now_us)
        tags, by_words, groups = set[str](), list[JobAttributes](), dict[str, str]()
        for number, facts in enumerate(jobs):
            tags |= {f"{key}={value}" for key, value in without_counts(facts.job.tags).items()}
            if self._matches(facts, words, tag, with_words=len(jobs) <= JOBS_MAX):
                by_words.append(facts)
                groups[facts.job.name] = self._group(facts, late, awaited.get(facts.uid, ()))
            if number % SLICE == 0:
                await asyncio.sleep(0)  # the loop also schedules
        chosen = [facts for facts in by_words if not status or groups[facts.job.name] == status]
        key = SORTS.get(sort, lambda facts: (ORDER.index(groups[facts.job.name]), facts.job.name))
        chosen.sort(key=key)
        rows = []
        for facts in chosen[begin : begin + PAGE_JOBS]:
            rows.append(self._row(facts, late, awaited.get(facts.uid, ()), now_us))
            await asyncio.sleep(0)
        counts = Counter(groups.values())
        counts[""] = len(by_words)
        self.show_page(
            "jobs.html",
            "Jobs",
            rows=rows,
            total=len(jobs),
            chosen_count=len(chosen),
            begin=begin,
            end=begin + len(rows),
            groups=GROUPS,
            counts=counts,
            tags=sorted(tags),
            asked={"q": words, "tag": tag, "status": status, "sort": sort},
            where=where,
        )

    async def post(self) -> None:
        """Applies one action to all selected jobs, with one write for each. An error names the jobs where it failed."""
        form = self.form()
        names, action = form.all("pick"), form.get("do", "")
        if action in {"delete", "ask"}:
            self.check_role("editor")
        if action == "ask":
            self.show_page("delete.html", "Delete", names=names)
            return
        failed = []
        for name in names:
            try:
                await self._do(action, name)
            except MeshcronError as error:
                failed.append(f"{name}: {error}")
        if failed:
            raise Conflict("pick", f"{len(names) - len(failed)} of {len(names)} done. {'; '.join(failed)}")
        self.go(self.request.uri or links.page_url("jobs"))

    async def _do(self, action: str, name: str) -> None:
        match action:
            case "run":
                await run_job(self.context.service, self.caller, name)
            case "enable" | "disable":
                await set_disabled(self.context.service, self.caller, name, disabled=action == "disable")
            case "delete":
                await delete_job(self.context.service, self.caller, name)
            case _:
                raise InvalidRequest("do", "is not a button of this page")

    def _late(self, now_us: int) -> set[str]:
        service = self.context.service
        armed = service.history(filters={"status": Status.ARMED}, limit=OPEN_MAX)
        return {service.job_name(one.uid) for one in armed if is_late(one, now_us)}

    async def _awaited(self, now_us: int) -> dict[int, set[str]]:
        """The offline machines that have missed a tick of a job, by its uid. An edit outdates earlier skipped ticks."""
        service, found = self.context.service, defaultdict[int, set[str]](set)
        for member in service.offline().values():
            due = {"agent": member.name, "until_wall_us": now_us}
            for one in service.history(filters=due | {"status": Status.ARMED}, limit=OPEN_MAX):
                found[one.uid].add(member.name)
            await asyncio.sleep(0)
            since_us = 0 if member.silent_us is None else now_us - member.silent_us
            skipped = service.history(
                filters=due | {"status": Status.SKIPPED, "since_wall_us": since_us}, limit=OPEN_MAX
            )
            missed = {(one.uid, one.revision) for one in skipped if reason_of(one.reason) in OFFLINE_REASONS}
            for uid, revision in missed:
                if any(view.revision == revision for view in service.jobs([service.job_name(uid)])):
                    found[uid].add(member.name)
            await asyncio.sleep(0)
        return found

    def _matches(self, facts: JobAttributes, words: str, tag: str, *, with_words: bool) -> bool:
        job = facts.job
        if tag and tag not in {f"{key}={value}" for key, value in without_counts(job.tags).items()}:
            return False
        if not words:
            return True
        said = self.job_cache.ahead(job, 0).words if with_words else ""
        texts = (job.name, job.displayname, job.action, job.schedule, job.owner, where.wanted(job), said)
        found = " ".join(texts).casefold()
        return all(word in found for word in words.casefold().split())

    def _job_state(self, facts: JobAttributes, late: set[str], awaited: Collection[str]) -> str:
        """A job that waits for a machine or a lock is `waiting`, unless it runs elsewhere or its last run failed."""
        state = self.job_cache.state(facts)
        if awaited or self._waits_for_lock(facts):
            return state if state in FAILURES or state in {"running", "disabled"} else "waiting"
        return "late" if facts.job.name in late else state

    def _waits_for_lock(self, facts: JobAttributes) -> bool:
        return bool(facts.job.lock and self.context.service.wait_reason(facts.uid))

    def _group(self, facts: JobAttributes, late: set[str], awaited: Collection[str]) -> str:
        state = self._job_state(facts, late, awaited)
        if state == "waiting":
            return "late"
        if state in FAILURES:
            return "failed" if self.job_cache.needs_attention(facts) else "ok"
        return state if state in ORDER else "ok"

    def _row(self, facts: JobAttributes, late: set[str], awaited: Collection[str], now_us: int) -> ListedJob:
        job_cache = self.job_cache
        runs = job_cache.begun(facts, now_us)
        state = self._job_state(facts, late, awaited)
        next_us = next(iter(job_cache.next_ticks(facts, now_us, 1)), 0)
        words = schedule_words(job_cache.ahead(facts.job, 0).words, facts.job)
        last_us, waiting = _last_us(facts, state, runs), where.waiting_for(awaited)
        if not waiting and self._waits_for_lock(facts):
            waiting = f"waiting for lock {facts.job.lock}"
        bars, can_wait = charts.bars(runs, now_us), seen_of(facts) is not None
        return ListedJob(facts, state, words, last_us, waiting, bars, usual_us(runs), next_us, can_wait)


def _last_us(facts: JobAttributes, state: str, runs: Sequence[RunSummary]) -> int:
    """The time to show beside a state. A tick that did not run counts only if the state describes it."""
    left_out = {"late": {"skipped"}, "skipped": {"waiting"}}.get(state, {"skipped", "waiting"})
    last = next((run for run in runs if run.status not in left_out), None)
    return (last.finished_us or last.started_us or last.due_us) if last else last_end_us(facts)
