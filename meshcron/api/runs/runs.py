"""Handlers that start, wait for, show and kill runs."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import ClassVar

from msgspec.structs import replace

from meshcron.api.base import job_writes
from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import check
from meshcron.api.runs import execution_list
from meshcron.api.schema import fields, forms
from meshcron.domain.commands import JobResponse, RunJob, StopRun
from meshcron.domain.model import Job
from meshcron.errors import Forbidden, InvalidRequest, UnknownJob
from meshcron.formats.api_constants import OVER

WAIT_SECONDS_MAX = 3600.0
"""The limit of `?wait=`. No client holds a connection open for longer."""

VIA_WAIT_SECONDS = 4.0
"""How long `?wait=` may wait in a request that was passed on. The other agent gives up after 6 s."""

LOOK_SECONDS_MIN = 0.02
LOOK_SECONDS_MAX = 0.5
"""The polling interval while waiting for a run. It grows from the minimum to the maximum."""

DISK_SECONDS = 10.0
"""How long an answer waits until the end of a run is on disk. A write takes milliseconds."""


INTERPRETED = re.compile(
    r"LD_|DYLD_|GCONV_|BASH_|PYTHON|PERL|RUBY|NODE_|_?JAVA_|JDK_|CLASSPATH$|LUA_|PHP|TCL|GIT_|OPENSSL_|XDG_|HOME$"
    r"|(CD|F)?PATH$|IFS$|ENV$|SHELL$|SHELLOPTS$|BASHOPTS$|PS4$|PROMPT_COMMAND$"
    r"|TAR_OPTIONS$|(GNU)?MAKEFLAGS$|MAKEFILES$|RCLONE_|RSYNC_CONNECT_PROG$|SVN_SSH$|\w+_RSH$|LESS(OPEN|CLOSE)$|VISUAL$"
    r"|\w*(EDITOR|PAGER|ASKPASS|PASSCOMMAND|PASSWORD_COMMAND)$"
)
"""Variables that make a shell, loader, interpreter or common tool run other code, directly or through files. Setting
one of them is as powerful as editing the command."""

MENTIONED = re.compile(r"\$\{?([A-Za-z_][A-Za-z0-9_]*)")
"""A variable in a command: `$NAME` or `${NAME...`."""


class StartRunHandler(Handler):
    """`POST /v1/jobs/{name}/run`."""

    NEEDS: ClassVar = {"POST": "operator"}

    async def post(self, name: str) -> None:
        """Runs the job now."""
        await start(self, name)


class OpenRunsHandler(Handler):
    """`GET /v1/jobs/{name}/runs`: the runs of a job that are not over."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self, name: str) -> None:
        """Lists each run with its open executions, as a kill does. A waiting run has none, but may have a reason."""
        service, name = self.context.service, fields.name(name, "name")
        found, reasons = service.runs(name), service.wait_reasons(name)
        await self.show_table(
            [
                {"run_id": run_id, "executions": public_ids, "wait_reason": reasons.get(run_id, "")}
                for run_id, public_ids in found.items()
            ]
        )


class RunHandler(Handler):
    """`GET /v1/runs/{id}`: all executions of a run, every attempt, oldest first."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self, run_id: str) -> None:
        """Answers with a list of executions. The header OVER says whether the list is final."""
        service = self.context.service
        over = await is_over(self, run_id, DISK_SECONDS)
        found = service.run(run_id)
        self.set_header(OVER, "true" if over else "false")
        page, limit = self.query.page(execution_list.NATURAL), self.query.whole("output_size_limit")
        await self.show_list(execution_list.slices(service, page.of(found), limit), len(found))


class KillRunHandler(Handler):
    """`POST /v1/runs/{id}/kill`."""

    NEEDS: ClassVar = {"POST": "operator"}

    async def post(self, run_id: str) -> None:
        """Kills the run's running executions and stops its armed ones. Answers with the executions that were open."""
        self.context.service.run(run_id)
        await kill(self, StopRun(run_id=run_id, actor=self.actor))


async def kill(handler: Handler, command: StopRun) -> None:
    """Kills executions, and answers which of them are on machines that cannot get the signal. Raises
    UnknownExecution."""
    service = handler.context.service
    before = [one for one in service.open_executions() if one.run_id == command.run_id]
    answer = await service.stop_run(command, handler.key)
    offline, killed = service.offline(), set(answer.public_ids)
    unreached = {one.public_id: one.agent for one in before if one.node_id in offline and one.public_id in killed}
    handler.show({"run_id": answer.run_id, "executions": answer.public_ids, "offline": unreached})


async def start(handler: Handler, name: str, on: tuple[str, ...] = ()) -> None:
    """Starts a run and answers with the job: at once, or with `?wait=SECONDS` when the run has ended. `on`: the names
    of the agents that run it, instead of those that its tags select."""
    env = forms.run_form(handler.optional_body())
    if "If-Match" in handler.request.headers:
        check(handler.request.headers, handler.context.service.job(fields.name(name, "name")).revision)
    await launch(handler, RunJob(name=fields.name(name, "name"), env=env, actor=handler.actor, on=on))


async def launch(handler: Handler, command: RunJob) -> None:
    """Starts a run and answers, see `start`."""
    wait_seconds = _wait_seconds(handler)
    answer = await run_job(handler, command, handler.key)
    if wait_seconds and await _wait(handler, answer.run_id, wait_seconds):
        answer = _as_it_now_is(handler, answer)
    job_writes.show_answer(handler, answer)


def _as_it_now_is(handler: Handler, answer: JobResponse) -> JobResponse:
    """Updates the job in the answer after the run, unless the job is gone, like an ephemeral job after a success."""
    try:
        return replace(answer, view=handler.context.service.job(answer.view.job.name))
    except UnknownJob:
        return answer


async def _wait(handler: Handler, run_id: str, seconds: float) -> bool:
    """Waits for the end of a run, polling less and less often. Returns False on timeout, or if the caller has left."""
    deadline = handler.context.monotonic() + seconds
    pause = LOOK_SECONDS_MIN
    while not await is_over(handler, run_id, deadline - handler.context.monotonic()):
        left = deadline - handler.context.monotonic()
        if left <= 0 or await handler.pause(min(pause, left)):
            return False
        pause = min(pause * 2, LOOK_SECONDS_MAX)
    return True


async def is_over(handler: Handler, run_id: str, seconds: float) -> bool:
    """Whether a run has ended and all its executions are on disk. Waits up to `seconds` for the disk.

    Memory may be one write ahead of the disk. Without the wait, the caller could miss an attempt.
    """
    service = handler.context.service
    if service.run_goes_on(run_id):
        return False
    index, deadline = service.index(), handler.context.monotonic() + seconds
    while service.index_on_disk() < index:
        if handler.context.monotonic() >= deadline or await handler.pause(LOOK_SECONDS_MIN):
            return False
    return True


def _wait_seconds(handler: Handler) -> float:
    given = handler.query.text("wait")
    if given is None:
        return 0.0
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", given):
        raise InvalidRequest("wait", "is not a number of seconds", f"0 to {WAIT_SECONDS_MAX:g}")
    wanted = fields.number(0, WAIT_SECONDS_MAX)(float(given), "wait")
    return min(wanted, VIA_WAIT_SECONDS) if handler.clearance.via else wanted


async def run_job(handler: Handler, command: RunJob, key: str = "") -> JobResponse:
    """Starts a manual run if the caller may. An operator may run a job, but not choose which code runs. Raises
    Forbidden, UnknownJob."""
    service, caller = handler.context.service, handler.clearance.caller
    if not (caller and caller.may("editor")):
        facts = service.job_attributes(command.name)  # a repeated request may name a job that is already deleted
        if facts is not None and not facts.job.listed:
            raise Forbidden(f"{command.name!r} is a one-off command; like exec, running it needs the role editor")
        if command.env:
            _check_env(service.job(command.name).job, command.env)
    return await service.run_job(command, key)


def _check_env(job: Job, env: Mapping[str, str]) -> None:
    """Raises Forbidden for a variable that an operator may not set."""
    parameters = job.parameters or ()
    mentioned = {variable for variable in MENTIONED.findall(job.command) if not INTERPRETED.match(variable)}
    if refused := sorted(env.keys() - mentioned - set(parameters)):
        options = " ".join(f"--parameter {variable}" for variable in (*parameters, *refused))
        raise Forbidden(
            f"env.{refused[0]} is not a parameter of the job, so setting it needs the role editor. "
            f"An editor can allow it: meshcron set {job.name} {options}"
        )
