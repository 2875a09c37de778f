"""Follows a run to its end, and prints its output."""

from __future__ import annotations

import time
from collections import Counter
from http import HTTPStatus
from typing import Any

from meshcron.cli.base.client import TRANSIENT_CODES, ApiResponse, Client, url_path
from meshcron.cli.base.failures import NOT_FOUND, ApiFailure, Failure
from meshcron.cli.base.outputs import incomplete
from meshcron.cli.base.screen import Screen, reason_text
from meshcron.cli.base.times import read
from meshcron.cli.jobs.jobs import Job
from meshcron.cli.jobs.run_start import UNDECIDED
from meshcron.cli.runs.executions import OPEN, Execution, is_asleep
from meshcron.cli.runs.terminal import Cleaner
from meshcron.cli.status.state import with_warning
from meshcron.domain.constants import REBOOT_TIMEOUT_US, SECOND_US
from meshcron.domain.reasons import (
    WAITING_FOR_LOCK,
    waiting_text,
)
from meshcron.formats.api_constants import OVER

POLL_SECONDS = 0.1
"""The pause between two polls of a run. Output seems to appear at once, and the agent gets ten reads a second."""


def follow(
    client: Client, screen: Screen, job: Job, run_id: str, *, raw: bool, named: bool = False, only_on: str | None = None
) -> tuple[list[Execution], bool]:
    """Print the output of a run until the run is over, also across a restart of the agent.

    Returns its executions, and whether the printed output is whole. There are no executions if the job was removed
    after its success. With `named`, each line begins with the agent's name, even if there is only one agent. `only_on`
    omits the other machines.
    """
    printer = _Printer(client, screen, job, raw=raw, named=named, only_on=only_on)
    deadline = 0.0
    while True:
        try:
            executions, over = _poll(client, printer, run_id, is_ephemeral=bool(job.get("ephemeral")))
            deadline = 0.0
        except Failure as failure:
            outcome = failure.outcome if isinstance(failure, ApiFailure) else ""
            if outcome == "success":
                screen.note(f'"{job["name"]}" was removed: an ephemeral job is removed after it succeeds')
                remedy = "" if client.is_limited else '. To try a command and keep its output, use "meshcron exec"'
                screen.hint(f"Its output was deleted with it{remedy}")
                return [], False
            if outcome:
                raise Failure(f'the result is unknown: "{job["name"]}" or its history was deleted', NOT_FOUND) from None
            if job.get("reboots") and not deadline:  # the agent's own machine may be rebooting
                deadline = time.monotonic() + REBOOT_TIMEOUT_US / SECOND_US
            deadline = _wait_for_agent(client, failure, deadline, job["name"])
            continue
        if over:
            return executions, printer.is_whole
        time.sleep(POLL_SECONDS)


def _poll(client: Client, printer: _Printer, run_id: str, *, is_ephemeral: bool) -> tuple[list[Execution], bool]:
    """Print the new output of a run. Returns its executions, and whether the run is over."""
    response = client.call("GET", url_path("runs", run_id), wait_for_leader=False)
    executions: list[Execution] = response.value
    try:
        for execution in executions:
            printer.catch_up(execution, several=len({execution["node_name"] for execution in executions}) > 1)
    except ApiFailure as error:
        is_name_refused = error.status in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}
        now = client.get(url_path("runs", run_id), {"output_size_limit": 0}) if is_name_refused else []
        is_renamed = any(execution["job_name"] != executions[0]["job_name"] for execution in now)
        if not is_renamed and not (is_name_refused and is_ephemeral):  # only the run's own error has its outcome
            raise
        return executions, False
    return executions, response.headers.get(OVER) == "true"


def call_across_restarts(client: Client, method: str, path: str, **more: Any) -> ApiResponse:
    """Like `Client.call`, but also across a restart of the agent."""
    deadline = 0.0
    while True:
        try:
            return client.call(method, path, **more)
        except Failure as failure:
            deadline = client.wait_for_agent(failure, deadline)


def _wait_for_agent(client: Client, failure: Failure, deadline: float, name: str) -> float:
    """Like `Client.wait_for_agent`, but the error also says that the run continues."""
    try:
        return client.wait_for_agent(failure, deadline)
    except Failure:
        if failure.exit_code == NOT_FOUND:
            raise
        raise Failure(
            f'{failure}; "{name}" is still running; meshcron output {name} -f follows it', failure.exit_code
        ) from None


class _Printer:
    """Remembers how much of each execution's output was printed, and whether its end was reported."""

    def __init__(
        self, client: Client, screen: Screen, job: Job, *, raw: bool, named: bool, only_on: str | None
    ) -> None:
        self._client = client
        self._named = named
        self._only_on = only_on
        self._screen = screen
        self._job = job["name"]
        self._reboots = bool(job.get("reboots"))
        self._reported = (WAITING_FOR_LOCK,) if job.get("wait_reason", "").startswith("lock ") else ()
        """The reasons that `run` has reported in more detail."""
        self._last_printed: dict[str, str] = {}
        self._raw = raw
        self._cleaner = Cleaner(raw=raw)
        self._offsets: dict[str, int] = {}
        self._finished: set[str] = set()
        self._missing: dict[str, Counter[str]] = {}
        self.is_whole = True

    def catch_up(self, execution: Execution, *, several: bool) -> None:
        """Print the new output of one execution. With several agents, each line begins with the agent's name.

        If an agent does not show its output, the other outputs and the end of the run do not wait for it.
        """
        name = execution["id"]
        if name in self._finished or self._only_on not in (None, execution["node_name"]):
            return
        self._job = execution["job_name"] or self._job  # the job may be renamed during the run
        ended = execution["status"] not in OPEN
        self._report_progress(execution)
        content, offset, is_unavailable = b"", self._offsets.get(name, 0), False
        missing = self._missing.setdefault(name, Counter())
        if read(execution["started_at"]) is not None:
            try:
                for chunk in self._client.output_chunks(self._job, name, offset):
                    content, offset = content + chunk.content, chunk.next_offset
                    missing.update(chunk.missing)
            except ApiFailure as error:
                if error.code not in TRANSIENT_CODES:
                    raise
                is_unavailable = True
            self._offsets[name] = offset
        if self._only_on or not (several or self._named):
            self._screen.write(self._cleaner.clean(content) + (self._cleaner.end() if ended else b""))
        else:
            self._write_lines(execution, content, ended=ended)
        if ended:
            self._finished.add(name)
            self.is_whole &= not (missing or is_unavailable)
            if missing:
                self._screen.warning(f"{execution['node_name']}: {incomplete(missing)}")
            if is_unavailable:
                later = f"meshcron output {self._job} {name} may show it later"
                self._screen.note(
                    f"{execution['node_name']}: the output after byte {offset:,} is not available; {later}"
                )
            self._report_result(execution)

    def _write_lines(self, execution: Execution, content: bytes, *, ended: bool) -> None:
        """Print only whole lines, so that two agents never share a line. An incomplete line waits for its end."""
        name = execution["id"]
        lines = content.splitlines(keepends=True)
        if lines and not lines[-1].endswith(b"\n") and not ended:
            self._offsets[name] -= len(lines.pop())
        prefix = f"{execution['node_name']}: ".encode()
        for line in lines:
            cleaner = Cleaner(raw=self._raw)
            self._screen.write(prefix + cleaner.clean(line.rstrip(b"\r\n")) + cleaner.end() + b"\n")

    def _report_progress(self, execution: Execution) -> None:
        """Say once what an execution waits for, or that its machine is rebooting."""
        status, reason = execution["status"], execution["reason"]
        text = "started; waiting for the reboot" if self._reboots and status == "running" else ""
        if is_asleep(execution):
            text = "asleep; the run continues when the machine wakes up"
        elif status == "waiting" and reason not in UNDECIDED and not reason.startswith(self._reported):
            text = waiting_text(reason_text(reason))
        if text and self._last_printed.get(execution["id"]) != text:
            self._last_printed[execution["id"]] = text
            self._screen.note(f"{execution['node_name'] or self._job}: {text}")

    def _report_result(self, execution: Execution) -> None:
        status = execution["status"]
        if status == "success" and self._reboots:
            self._screen.note(f"{execution['node_name']}: rebooted")
        if "warning_exit_code" in execution:
            self._screen.note(with_warning(f"{execution['node_name'] or self._job}: succeeded", execution))
        if status != "success":
            where = execution["node_name"] or "no machine"
            reason = f" ({reason_text(execution['reason'])})" if execution["reason"] else ""
            self._screen.note(f"{where}: {status}{reason}, attempt {execution['attempt']}")
