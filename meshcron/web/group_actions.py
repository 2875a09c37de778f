"""What the buttons Acknowledge all and Run all again do. Their forms list the runs that the user saw in one field."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus

from meshcron.domain.model import uid_of_run
from meshcron.errors import InvalidRequest, MeshcronError
from meshcron.service.actions import reruns
from meshcron.service.actions.group_reruns import NEWER, plan_group
from meshcron.service.actions.jobs import acknowledge
from meshcron.web.page import Page
from meshcron.web.widgets import links
from meshcron.web.widgets.text import plural

RUNS_MAX = 2000
"""How many runs one form lists. Planning their repeats takes about a second."""

WRITES_MAX = 25
"""How many writes are proposed at once, so that they share a commit."""

WORK_SECONDS = 3.0
"""After this time, the page offers to continue. A forwarded request times out after 6 s, and would lose its report."""


class GroupAction:
    """One submitted form of a group."""

    def __init__(self, page: Page) -> None:
        self._page, self._service, self._form = page, page.context.service, page.form()
        self._deadline = page.context.monotonic() + WORK_SECONDS
        run_ids = self._form.get("runs", "").split()
        if not 0 < len(run_ids) <= RUNS_MAX:
            raise InvalidRequest("runs", f"must list 1 to {RUNS_MAX} runs", "reload the page")
        self._shown = dict(sorted((self._service.job_name(uid_of_run(one)) or f"run {one}", one) for one in run_ids))

    async def acknowledge(self) -> None:
        """Acknowledges each job, unless one of its machines has a problem from after the log entry `index`."""
        page, index, now_us = self._page, self._form.get("index", ""), self._page.context.wall_clock_us()
        if not (index.isdecimal() and len(index) < 20):
            raise InvalidRequest("index", "is not a number", "reload the page")
        statuses, left_out = page.job_cache.statuses(now_us), dict[str, str]()

        async def write(name: str) -> None:
            attrs = self._service.catalog.named(name)
            if attrs is None or not (status := statuses.of(attrs)).needs_attention:
                return
            if status.status != "failed" or any(one.index > int(index) for one in status.problems):
                left_out[name] = NEWER
            else:
                await acknowledge(page.job_cache, page.caller, name, self._shown[name], now_us)

        await self._apply("Acknowledged", write, left_out)

    async def run_again(self) -> None:
        """Asks, then repeats the listed runs. `once` identifies the question, so a second submit starts nothing."""
        page, once = self._page, self._form.get("once", "")
        plans, left_out = await plan_group(page.job_cache, page.caller, self._shown, only_shown=bool(once))

        async def write(name: str) -> None:
            key = hashlib.sha256(f"{once} {self._shown[name]}".encode()).hexdigest()[:32]
            await reruns.start(self._service, page.caller, plans[self._shown[name]], key=key)

        if once:
            await self._apply("Started", write, left_out)
        else:
            self._form["once"] = str(self._service.index())
            question = f"Run {plural(len(plans), 'job')} again?" if plans else "None of these jobs can run again"
            self._show(question, list(plans), left_out, plans)

    async def _apply(self, verb: str, write: Callable[[str], Awaitable[None]], left_out: dict[str, str]) -> None:
        """Calls `write` for each job that is not left out. Returns to the Overview only if all jobs are done."""

        async def attempt(name: str) -> None:
            try:
                await write(name)
            except MeshcronError as error:
                left_out[name] = str(error)

        rest, total = [name for name in self._shown if name not in left_out], len(self._shown)
        while rest:
            await asyncio.gather(*map(attempt, rest[:WRITES_MAX]))
            del rest[:WRITES_MAX]
            if self._page.context.monotonic() > self._deadline:
                break
        if rest or left_out:
            self._page.set_status(HTTPStatus.CONFLICT if left_out else HTTPStatus.OK)
            title = f"{verb} {total - len(rest) - len(left_out):,} of {plural(total, 'job')}"
            self._show(title, [self._shown[name] for name in rest], left_out, {})
        else:
            self._page.go(links.HOME)

    def _show(self, title: str, runs: list[str], left_out: dict[str, str], plans: Mapping[str, reruns.Rerun]) -> None:
        reasons: dict[str, list[str]] = {}
        for name, why in sorted(left_out.items()):
            reasons.setdefault(why, []).append(name)
        self._form["runs"] = " ".join(runs)
        self._page.show_page("group_action.html", title, form=self._form, runs=runs, plans=plans, reasons=reasons)
