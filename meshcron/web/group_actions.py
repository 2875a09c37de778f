"""Acknowledges or repeats the failures of a group, or of selected jobs. The form names the runs that the user saw."""

from __future__ import annotations

import asyncio
import hashlib
from http import HTTPStatus

from msgspec.structs import replace

from meshcron.domain.model import uid_of_run
from meshcron.errors import InvalidRequest, MeshcronError
from meshcron.pacing import paced
from meshcron.service.actions import reruns
from meshcron.service.actions.jobs import acknowledge
from meshcron.service.advice.machines import listed
from meshcron.web import confirmations
from meshcron.web.page import FORM_KEY, Form, Page
from meshcron.web.widgets.text import plural

NEWER = "a newer problem, which stays on the Overview"

RUNS_MAX = 2000
"""How many runs one form lists. Planning their repeats takes about a second."""

WRITES_MAX = 25
"""How many writes are proposed at once, so that they share a commit."""

WORK_SECONDS = 3.0
"""After this time, the page offers to continue. A forwarded request times out after 6 s, and would lose its report."""


class GroupAction:
    """A submitted form. Its `index` is the last log entry that the user saw, and `once` identifies a question."""

    def __init__(self, page: Page, back: str) -> None:
        """`back` is the URL of the page that has the form."""
        self._page, self._service, self._back = page, page.context.service, back
        self._form, self._done = _of_selection(page.form()), list[str]()
        run_ids, index = self._form.get("runs", "").split(), self._form.get("index", "")
        if not (0 < len(run_ids) <= RUNS_MAX and index.isdecimal() and len(index) < 20):
            raise InvalidRequest("form", "cannot be read", "reload the page")
        self._shown = dict(sorted((self._service.job_name(uid_of_run(one)) or f"run {one}", one) for one in run_ids))
        self._statuses, self._left_out = page.job_cache.statuses(page.context.wall_clock_us()), dict[str, str]()

    async def respond(self) -> None:
        """Asks before it starts runs. Goes back only if all jobs are done."""
        if self._form["do"] == "run_all" and "once" not in self._form:
            return await self._ask()
        rest, deadline = list(self._shown), self._page.context.monotonic() + WORK_SECONDS
        while rest and self._page.context.monotonic() < deadline:
            await asyncio.gather(*map(self._apply, rest[:WRITES_MAX]))
            del rest[:WRITES_MAX]
        action = "repeat" if self._form["do"] == "run_all" else "acknowledge"
        if not (rest or self._left_out):
            return self._page.go(confirmations.url_after(self._page, self._back, action, self._done))
        self._page.set_status(HTTPStatus.CONFLICT if self._left_out else HTTPStatus.OK)
        verb, total = confirmations.VERBS[action], len(self._shown)
        title = f"{verb} {total - len(rest) - len(self._left_out):,} of {plural(total, 'job')}"
        return self._show(title, [self._shown[name] for name in rest], {})

    async def _ask(self) -> None:
        found = {name: self._plan(name) async for name in paced(self._shown)}
        parents = [name for name, one in found.items() if one == reruns.RUNNING or not isinstance(one, str)]
        for name in await reruns.started_by(self._service, parents) & found.keys():
            if found[name] != reruns.PAUSED:  # a paused child waits until it is resumed
                found[name] = "triggered by the success of a parent job"
        self._left_out = {name: one for name, one in found.items() if isinstance(one, str)}
        plans = dict(one for one in found.values() if not isinstance(one, str))
        async for run_id, plan in paced(list(plans.items())):
            if machines := await reruns.repeated_successes(self._service, plan):
                warning = f"it also runs again where it has succeeded: {listed(machines)}"
                plans[run_id] = replace(plan, warnings=(*plan.warnings, warning))
        self._form["once"] = str(self._service.index())
        self._show(f"Run {plural(len(plans), 'job')} again?" if plans else "No job to run again", list(plans), plans)

    def _plan(self, name: str) -> tuple[str, reruns.Rerun] | str:
        return reruns.plan_newest_failure(self._service, self._page.caller, self._statuses, name)

    async def _apply(self, name: str) -> None:
        try:
            await (self._start(name) if self._form["do"] == "run_all" else self._acknowledge(name))
        except MeshcronError as error:
            self._left_out[name] = str(error)

    async def _start(self, name: str) -> None:
        if isinstance(found := self._plan(name), str) or found[0] != self._shown[name]:
            self._left_out[name] = found if isinstance(found, str) else NEWER
        else:  # with this key, a second submit starts nothing
            key = hashlib.sha256(f"{self._form['once']} {found[0]}".encode()).hexdigest()[:32]
            await reruns.start(self._service, self._page.caller, found[1], key=key)
            self._done.append(name)

    async def _acknowledge(self, name: str) -> None:
        page, attrs = self._page, self._service.catalog.named(name)
        if attrs is None:
            return
        if not (status := self._statuses.of(attrs)).needs_attention:
            self._done += [name] if status.status == "acknowledged" else []
        elif status.status != "failed" or status.problems[0].index > int(self._form["index"]):
            self._left_out[name] = NEWER  # the run's id alone would not reveal a failure on another machine
        else:
            await acknowledge(page.job_cache, page.caller, name, self._shown[name], page.context.wall_clock_us())
            self._done.append(name)

    def _show(self, title: str, runs: list[str], plans: dict[str, reruns.Rerun]) -> None:
        reasons: dict[str, list[str]] = {}
        for name, why in sorted(self._left_out.items()):
            reasons.setdefault(why, []).append(name)
        form = self._form | {"runs": " ".join(runs)}
        self._page.show_page(
            "group_action.html", title, form=form, runs=runs, plans=plans, reasons=reasons, back=self._back
        )


def _of_selection(form: Form) -> dict[str, str]:
    """A card sends its `runs`. The Jobs page sends `run:NAME` for each row, and `pick` for the selected rows."""
    if "runs" in form:
        return form
    runs = " ".join(form.get(f"run:{name}", "") for name in form.all("pick"))
    return {key: form.get(key, "") for key in (FORM_KEY, "do", "index")} | {"runs": runs}
