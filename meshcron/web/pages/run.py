"""The page of one run: a bar for each agent and attempt, and the output of one execution, live while it runs."""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct

from meshcron.domain.excerpts import error_at
from meshcron.domain.model import Execution
from meshcron.domain.results import FAILURES
from meshcron.errors import Conflict, InvalidRequest, NoLeader
from meshcron.service.actions.runs import kill_run, run_job
from meshcron.service.last_success import last_success
from meshcron.service.reads.executions import is_over, read_output
from meshcron.service.timeline import runs_of, usual_us
from meshcron.web.page import Page
from meshcron.web.widgets import ansi, links
from meshcron.web.widgets.markup import Markup

OUTPUT_BYTES = 256 * 1024
"""The page shows this many bytes from the end of an output. The rest is a download."""

READ_BYTES_MAX = 8 * 1024 * 1024
"""The most bytes that are read to find the end of a running output, whose length is unknown."""

PIECE_BYTES = 256 * 1024

DISK_SECONDS = 2.0
"""How long the page waits until the end of a run is on disk. If that takes longer, the page refreshes itself later."""


class ShownOutput(Struct, frozen=True):
    """The end of an output."""

    lines: list[Markup]
    next_offset: int
    """The offset at which further output begins."""
    is_cut: bool
    """True where its beginning is left out."""
    why_not: str = ""
    """Why it cannot be read, "" where it can."""
    error_line: int = 0
    """The number of the line that explains a failure; 0 = none."""


class RunPage(Page):
    """`/ui/runs/{id}?of=EXECUTION`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "History"

    async def get(self, run_id: str) -> None:
        """Shows the run, by default with the output of the execution that explains its status."""
        over = await is_over(self.context.service, run_id, DISK_SECONDS, self.context.monotonic, self.pause)
        service, job_cache, times = self.context.service, self.job_cache, self.times()
        executions = service.run(run_id)
        name = service.job_name(executions[0].uid) if executions else self.query.text("job") or ""
        if not executions:
            reasons = service.wait_reasons(name) if service.job_attributes(name) else {}
            self.show_page("waiting.html", name or "Run", name=name, run_id=run_id, waits=reasons.get(run_id, ""))
            return
        run = runs_of(sorted(executions, key=lambda one: -one.index), times.now_us)[0]
        facts = service.job_attributes(name)
        others = job_cache.runs(facts, times.now_us) if facts else []
        run = next((one for one in others if one.run_id == run_id and one.mended), run)
        wanted = self.query.text("of") or run.telling.id
        part = next((one for one in run.parts if one.id == wanted), run.telling)
        execution = next(one for one in executions if one.public_id == part.id)
        self.show_page(
            "run.html",
            name,
            name=name,
            run=run,
            part=part,
            execution=execution,
            goes_on=service.run_goes_on(run_id),
            over=over,
            usual=usual_us(others),
            previous=last_success(service, facts, part.agent, run_id, run.due_us) if facts else None,
            output=await self._output(execution),
        )

    async def post(self, run_id: str) -> None:
        """Handles the buttons: kill the run, or run its job again."""
        service, form = self.context.service, self.form()
        match form.get("do"):
            case "kill":
                await kill_run(service, self.caller, run_id)
                self.go(links.run_url(run_id))
            case "run":
                executions = service.run(run_id)
                if not executions:
                    raise Conflict("run", "this run has not started yet", "wait until it has ended")
                name = service.job_name(executions[0].uid)
                answer = await run_job(service, self.caller, name)
                self.go(links.page_url("runs", answer.run_id, job=name))
            case _:
                raise InvalidRequest("do", "is not a button of this page")

    async def _output(self, execution: Execution) -> ShownOutput:
        """Reads the end of an output from the agent that has it."""
        offset = max(0, execution.output_bytes - OUTPUT_BYTES)
        content, read, is_cut = b"", 0, offset > 0
        try:
            while read < READ_BYTES_MAX:
                chunk = await read_output(self.context.service, self.context.forwarder, execution, offset, PIECE_BYTES)
                content, offset, read = content + chunk.data, chunk.next_offset, read + len(chunk.data)
                if len(content) > OUTPUT_BYTES:
                    content, is_cut = content[-OUTPUT_BYTES:], True
                if chunk.ended or not chunk.data:
                    break
        except NoLeader as error:
            return ShownOutput([], 0, False, str(error))
        if is_cut:
            content = content.partition(b"\n")[2]
        text = content.decode("utf-8", "replace").removesuffix("\n")
        lines = list(ansi.coloured(text)) if content else []
        return ShownOutput(lines, offset, is_cut, error_line=_error_line(execution, len(lines)))


def _error_line(execution: Execution, line_count: int) -> int:
    """The number of the line that other pages show as the error. The page and the recorded tail end alike."""
    tail = execution.output_tail.removesuffix("\n").split("\n")
    at = error_at(tail) if execution.status in FAILURES else None
    return 0 if at is None else line_count - len(tail) + at + 1
