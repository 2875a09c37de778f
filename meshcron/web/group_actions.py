"""The forms that acknowledge or repeat the failures of a group, or of selected jobs. They name the runs that the user
saw, and `service/actions/groups.py` decides what happens to each."""

from __future__ import annotations

import asyncio
from http import HTTPStatus

from meshcron.errors import InvalidRequest
from meshcron.service.actions.groups import Failures
from meshcron.service.actions.reruns import Rerun
from meshcron.web import confirmations
from meshcron.web.page import FORM_KEY, Form, Page
from meshcron.web.widgets.text import plural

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
        self._form = _of_selection(page.form())
        run_ids, index = self._form.get("runs", "").split(), self._form.get("index", "")
        if not (0 < len(run_ids) <= RUNS_MAX and index.isdecimal() and len(index) < 20):
            raise InvalidRequest("form", "cannot be read", "reload the page")
        self._failures = Failures(page.job_cache, page.caller, run_ids, page.context.wall_clock_us())

    async def respond(self) -> None:
        """Asks before it starts runs. Goes back only if all jobs are done."""
        if self._form["do"] == "run_all" and "once" not in self._form:
            return await self._ask()
        failures = self._failures
        rest, deadline = list(failures.shown), self._page.context.monotonic() + WORK_SECONDS
        while rest and self._page.context.monotonic() < deadline:
            await asyncio.gather(*map(self._apply, rest[:WRITES_MAX]))
            del rest[:WRITES_MAX]
        action = "repeat" if self._form["do"] == "run_all" else "acknowledge"
        if not (rest or failures.left_out):
            return self._page.go(confirmations.url_after(self._page, self._back, action, failures.done))
        self._page.set_status(HTTPStatus.CONFLICT if failures.left_out else HTTPStatus.OK)
        verb, total = confirmations.VERBS[action], len(failures.shown)
        title = f"{verb} {total - len(rest) - len(failures.left_out):,} of {plural(total, 'job')}"
        return self._show(title, [failures.shown[name] for name in rest], {})

    async def _ask(self) -> None:
        plans = await self._failures.plan()
        self._form["once"] = str(self._service.index())
        self._show(f"Run {plural(len(plans), 'job')} again?" if plans else "No job to run again", list(plans), plans)

    async def _apply(self, name: str) -> None:
        if self._form["do"] == "run_all":
            await self._failures.repeat(name, self._form["once"])
        else:
            await self._failures.acknowledge(name, int(self._form["index"]), self._page.context.wall_clock_us())

    def _show(self, title: str, runs: list[str], plans: dict[str, Rerun]) -> None:
        reasons: dict[str, list[str]] = {}
        for name, why in sorted(self._failures.left_out.items()):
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
