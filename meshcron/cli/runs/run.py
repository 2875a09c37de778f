"""The command run: start a job now, and with --wait follow the run to its end."""

from __future__ import annotations

import time

import click

from meshcron.cli.base.client import OVER, PASSING_CODES, ApiResponse, Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, JOB_FAILED, NOT_FOUND, SIGNAL_BASE, TIMED_OUT, ApiFailure, Failure
from meshcron.cli.base.options import NAME, ON, RAW, needs_newer_leader, pair, prints, with_client
from meshcron.cli.base.screen import Screen, write
from meshcron.cli.base.times import read
from meshcron.cli.jobs.jobs import Job, with_nearest
from meshcron.cli.runs.executions import OPEN, SKIPPED, Execution, last_attempts
from meshcron.cli.runs.terminal import Cleaner
from meshcron.domain.reasons import explained

LOOK_SECONDS = 0.1
"""The pause between two polls of a run. Output seems to appear at once, and the agent gets ten reads a second."""


@click.command()
@NAME
@click.option("--wait", is_flag=True, help="Print what it writes, and exit as it exits.")
@RAW
@click.option("--env", metavar="K=V", multiple=True, callback=pair, help="Add to the environment (repeatable).")
@ON
@prints
@with_client
@click.pass_context
def run(
    ctx: click.Context,
    client: Client,
    screen: Screen,
    name: str,
    wait: bool,
    raw: bool,
    env: dict[str, str],
    agents: tuple[str, ...],
) -> None:
    """Run a job now.

    It runs where its tags match, or on the agents that --on names. With --wait the exit code is the job's own: 124 when
    it timed out, 128 + n when signal n ended it, 1 when it was lost or skipped. With several agents, the first code
    that is not 0 counts.
    """
    try:
        answer = _start(client, name, env, agents)
    except ApiFailure as refusal:
        raise with_nearest(client, name, refusal) from None
    run_id = answer.headers.get("X-Meshcron-Run", "")
    for text in answer.value.get("warnings", ()):
        screen.warning(text)
    if not wait:
        skipped = _skipped(client, run_id)
        if screen.as_json:
            screen.data({**answer.value, "run_id": run_id})
        elif skipped:
            raise Failure(f'"{name}" was skipped: {skipped}. Try: meshcron show {name}', JOB_FAILED)
        elif waits := answer.value.get("wait_reason"):
            screen.line(f'"{name}" waits: {waits}')
        else:
            screen.line(f'"{name}" was started; meshcron output {name} -f shows what it writes')
        ctx.exit(JOB_FAILED if skipped else 0)
    if waits := answer.value.get("wait_reason"):
        screen.aside(f'"{name}" waits: {waits}')
    try:
        executions = follow(client, screen, answer.value, run_id, raw=raw)
    except KeyboardInterrupt:
        said = f'"{name}" is still running; meshcron output {name} -f shows it, meshcron kill {name} ends it'
        raise Failure(said, INTERRUPTED) from None
    if screen.as_json:
        screen.data(executions)
    ctx.exit(exit_code(executions))


def _start(client: Client, name: str, env: dict[str, str], agents: tuple[str, ...]) -> ApiResponse:
    """Ask for a run. Raises ApiFailure."""
    body = {"env": env} if env else {}
    if not agents:
        return client.call("POST", url_path("jobs", name, "run"), body=body or None)
    with needs_newer_leader("--on"):
        return client.call("POST", url_path("jobs", name, "run-on"), body={**body, "agents": agents})


def _skipped(client: Client, run_id: str) -> str:
    """Why a run that was just asked for starts on no agent; "" where it starts, waits, or is gone already."""
    try:
        executions: list[Execution] = client.get(url_path("runs", run_id), {"output_size_limit": 0}) if run_id else []
    except ApiFailure:  # an ephemeral job is removed after its success
        return ""
    if any(each["status"] != SKIPPED for each in executions):
        return ""
    return ", ".join(sorted({str(each["reason"]) for each in executions}))


def follow(client: Client, screen: Screen, job: Job, run_id: str, *, raw: bool, named: bool = False) -> list[Execution]:
    """Print the output of a run until the run is over, also across a restart of the agent.

    Returns the last attempts, oldest first. Returns none if the job was removed after its success. With `named`,
    each line begins with the agent's name, even if there is only one agent.
    """
    printer = _Printer(client, screen, job["name"], raw=raw, named=named)
    give_up = 0.0
    while True:
        try:
            executions, over = _look(client, printer, run_id)
            give_up = 0.0
        except Failure as failure:
            if failure.exit_code == NOT_FOUND and job.get("ephemeral"):
                screen.aside(f'"{job["name"]}" was removed: an ephemeral job is removed after it succeeds')
                return []
            give_up = _outlast(client, failure, give_up, job["name"])
            continue
        if over:
            return last_attempts(executions)
        time.sleep(LOOK_SECONDS)


def _look(client: Client, printer: _Printer, run_id: str) -> tuple[list[Execution], bool]:
    """Print the new output of a run. Returns its executions, and whether the run is over."""
    answer = client.call("GET", url_path("runs", run_id), patient=False)
    executions: list[Execution] = answer.value
    for execution in executions:
        printer.catch_up(execution, several=len({each["node_name"] for each in executions}) > 1)
    return executions, answer.headers.get(OVER) == "true"


def _outlast(client: Client, failure: Failure, give_up: float, name: str) -> float:
    """Like `Client.outlast`, but the error also says that the run goes on."""
    try:
        return client.outlast(failure, give_up)
    except Failure:
        if failure.exit_code == NOT_FOUND:
            raise
        raise Failure(
            f'{failure}; "{name}" is still running; meshcron output {name} -f shows it', failure.exit_code
        ) from None


class _Printer:
    """Remembers how much of each execution's output was printed, and whether its end was reported."""

    def __init__(self, client: Client, screen: Screen, job: str, *, raw: bool, named: bool) -> None:
        self._client = client
        self._named = named
        self._screen = screen
        self._job = job
        self._raw = raw
        self._cleaner = Cleaner(raw=raw)
        self._offsets: dict[str, int] = {}
        self._said: set[str] = set()

    def catch_up(self, execution: Execution, *, several: bool) -> None:
        """Print the new output of one execution. With several agents, each line begins with the agent's name.

        If an agent does not show its output, the other outputs and the end of the run do not wait for it.
        """
        name = execution["id"]
        if name in self._said:
            return
        ended = execution["status"] not in OPEN
        content, offset, missing = b"", self._offsets.get(name, 0), False
        if read(execution["started_at"]) is not None:
            try:
                for piece, behind in self._client.pieces(self._job, name, offset):
                    content, offset = content + piece, behind
            except ApiFailure as refusal:
                if refusal.code not in PASSING_CODES:
                    raise
                missing = True
            self._offsets[name] = offset
        if self._screen.as_json:
            pass
        elif not (several or self._named):
            write(self._cleaner.clean(content) + (self._cleaner.end() if ended else b""))
        else:
            self._write_lines(execution, content, ended=ended)
        if ended:
            self._said.add(name)
            if missing:
                later = f"meshcron output {self._job} {name} may show it later"
                self._screen.aside(f"{execution['node_name']}: the rest of the output is not available; {later}")
            self._say_ending(execution)

    def _write_lines(self, execution: Execution, content: bytes, *, ended: bool) -> None:
        """Print only whole lines, so that two agents never share a line. An incomplete line waits for its end."""
        name = execution["id"]
        lines = content.splitlines(keepends=True)
        if lines and not lines[-1].endswith(b"\n") and not ended:
            self._offsets[name] -= len(lines.pop())
        prefix = f"{execution['node_name']}: ".encode()
        for line in lines:
            cleaner = Cleaner(raw=self._raw)
            write(prefix + cleaner.clean(line.rstrip(b"\r\n")) + cleaner.end() + b"\n")

    def _say_ending(self, execution: Execution) -> None:
        status = execution["status"]
        if status != "success":
            where = execution["node_name"] or "no agent"
            reason = f" ({explained(execution['reason'])})" if execution["reason"] else ""
            self._screen.aside(f"{where}: {status}{reason}, attempt {execution['attempt']}")


def exit_code(executions: list[Execution]) -> int:
    """The exit code: 0 if all executions succeeded, else the code of the first that did not."""
    return next((code for code in map(_code, executions) if code), 0)


def _code(execution: Execution) -> int:
    if execution["status"] == "success":
        return 0
    if execution["status"] == "timeout":
        return TIMED_OUT
    if execution["signal"] is not None:
        return SIGNAL_BASE + int(execution["signal"])
    return int(execution["exit_code"] or JOB_FAILED)
