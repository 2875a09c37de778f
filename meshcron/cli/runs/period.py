"""`run --since`: runs a job for each scheduled time of a past period, one time after the other."""

from __future__ import annotations

import os
import shlex
import sys
import time
from collections.abc import Callable, Iterable
from functools import cache
from itertools import groupby
from operator import itemgetter
from typing import Any

import click

from meshcron.cli.base.client import LEADER_WAIT_SECONDS, RETRY_SECONDS, ApiResponse, Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, NO_AGENT, NOT_FOUND, USAGE, Failure
from meshcron.cli.base.options import needs_route
from meshcron.cli.base.screen import Screen, progress, reason_text
from meshcron.cli.base.times import absolute, instant, read
from meshcron.cli.jobs.jobs import Job, find_job, get_job
from meshcron.cli.runs.executions import OPEN, Execution
from meshcron.cli.status.state import with_warning
from meshcron.domain.exit_codes import exit_code, first_failure, last_attempts
from meshcron.domain.reasons import PARENT_NOT_NEEDED, SEVERAL_PARENTS, waiting_text
from meshcron.formats.api_constants import OVER

AS_OF_PROTOCOL = 8
"""Equals `Change.RERUNS`, whose module would slow down the start of `run`."""

EXPECTED_SKIPS = (PARENT_NOT_NEEDED, SEVERAL_PARENTS)
"""The reasons with which a descendant is skipped although nothing went wrong."""

Time = dict[str, Any]
"""A scheduled time as the API lists it. It gets a `run_id` at its start, and `executions` at its end."""


class Period:
    """The times of one command. `body` has the variables and machines of each run."""

    def __init__(self, client: Client, screen: Screen, name: str, body: dict[str, Any]) -> None:
        self._client, self._screen, self._name, self._body = client, screen, name, body
        self._warn_once = cache(screen.warning)
        self._say = screen.note if screen.as_json else screen.line

    def run(self, since: str, until: str | None, *, dry_run: bool, yes: bool) -> None:
        """List the times, ask, and run them. Raises Failure at the first that does not succeed."""
        times = self._plan(since, until)
        if dry_run:
            self._screen.result(times, "Nothing was started.")
            return
        if not yes and (sys.stdin is None or not sys.stdin.isatty()):
            raise Failure("nothing was started: without a terminal, confirm the plan with --yes", USAGE)
        if not yes and not click.confirm("Start?", err=True):
            raise Failure("nothing was started", INTERRUPTED)
        try:
            for done, one in enumerate(times):
                try:
                    self._run_time(one, f"[{done + 1}/{len(times)}] {self._shown(one)}")
                except KeyboardInterrupt:
                    raise self._stopped(Failure("interrupted", INTERRUPTED), times[done:]) from None
                except Failure as failure:
                    raise self._stopped(failure, times[done:]) from None
        finally:
            self._screen.result(times)

    def _plan(self, since: str, until: str | None) -> list[Time]:
        screen, name, given = self._screen, self._name, {"since": since, "until": until}
        query = {key: instant(f"--{key}", text, screen.now_us, utc=screen.utc) for key, text in given.items() if text}
        job = get_job(self._client, name)
        if job.get("ephemeral"):
            raise Failure(f'"{name}" is ephemeral, so its first success removes it; use --as-of for one time', USAGE)
        with needs_route(self._client, "--since", AS_OF_PROTOCOL):
            times: list[Time] = self._client.get(url_path("jobs", name, "times"), query)
        if not times:
            period = " ".join(f"{key} {screen.when(text)}" for key, text in query.items())
            remedy = "run its parent" if job.get("parent_job") else "check the period"
            raise Failure(f'"{name}" has no past scheduled time {period}; {remedy}, or use --as-of', NOT_FOUND)
        self._say(f'"{name}" will run for each of these times ({len(times)}):')
        for one in times:
            self._say(f"  {self._shown(one)}{'  already succeeded; runs again' if one['succeeded'] else ''}")
        if children := self._descendants(job):
            self._say(f"Child jobs: {', '.join(children)}")
            if "env" in self._body:
                self._say("A child gets a variable of --env only with --parameter NAME --inherit-parameters.")
        return times

    def _descendants(self, job: Job) -> list[str]:
        """The jobs that a run can start, as the plan names them."""
        found, queue = dict[str, str](), [job]
        for parent in queue:
            for name in parent.get("dependent_jobs") or ():
                if name not in found and not (child := get_job(self._client, name))["disabled"]:
                    has_several = len(set(child.get("parent_jobs") or ())) > 1
                    found[name] = f"{name} (has several parents, so a backfill skips it)" if has_several else name
                    queue.append(child)
        return list(found.values())

    def _shown(self, one: Time) -> str:
        """A time, also in UTC if that differs. The job gets UTC, in which no hour repeats."""
        local = absolute(read(one["at"]) or 0, utc=self._screen.utc)
        return local if one["at"].replace("T", " ").startswith(local) else f"{local} ({one['at']})"

    def _run_time(self, one: Time, label: str) -> None:
        path, key = url_path("jobs", self._name, "run-as-of"), {"Idempotency-Key": os.urandom(16).hex()}
        with needs_route(self._client, "--since", AS_OF_PROTOCOL):
            response = self._call("POST", path, body={**self._body, "time": one["at"]}, headers=key)
        one.update(run_id=response.headers["X-Meshcron-Run"], backfill=response.value["backfill"])
        for text in response.value.get("warnings", ()):
            self._warn_once(text)
        with progress(label) as update:
            chain = self._wait(one["run_id"], lambda text: update(f"{label}: {text}"))
        one["executions"] = [each for _, run in groupby(chain, itemgetter("run_id")) for each in last_attempts(run)]
        self._say(f"{label}{', backfill' if one['backfill'] else ''}: {_summary(one['executions'])}")
        if failed := _first_problem(one["executions"]):
            message = f"stopped at {self._shown(one)}: {_summary([failed])}. Try: meshcron history {failed['job_name']}"
            raise Failure(message, exit_code([failed]))

    def _wait(self, run_id: str, update: Callable[[str], None]) -> list[Execution]:
        """The executions of a run and its descendants, once all are over."""
        known_by = time.monotonic() + LEADER_WAIT_SECONDS  # a follower may learn of the run only from the next leader
        seen: dict[str, Execution] = {}
        while True:
            try:
                response = self._call("GET", url_path("runs", run_id, "chain"))
            except Failure as failure:
                if failure.exit_code != NOT_FOUND:
                    raise
                if time.monotonic() > known_by:
                    self._check_pruned(seen.values())
                    raise
            else:
                if response.value and response.headers.get(OVER) == "true":
                    listed = {each["run_id"] for each in response.value}
                    self._check_pruned(each for each in seen.values() if each["run_id"] not in listed)
                    return list(response.value)
                seen |= {f"{each['run_id']} {each['node_name']}": each for each in response.value}
                update(_summary([each for each in response.value if each["status"] in OPEN]) or "waiting")
            time.sleep(RETRY_SECONDS)

    def _check_pruned(self, gone: Iterable[Execution]) -> None:
        """Raise Failure if a pruned run could hide a failure, because its descendants leave the chain with it."""
        for each in gone:
            job = find_job(self._client, each["job_name"])  # an ephemeral job is deleted by its success
            if job and (job.get("dependent_jobs") or _first_problem([each])):
                cause = f'the run of "{job["name"]}" was pruned from its history, so the result of this time is unknown'
                raise Failure(f"{cause}; raise history.runs of that job", NOT_FOUND)

    def _call(self, method: str, path: str, **more: Any) -> ApiResponse:
        """Like `Client.call`, but also across a restart of the agent."""
        deadline = 0.0
        while True:
            try:
                return self._client.call(method, path, **more)
            except Failure as failure:
                deadline = self._client.wait_for_agent(failure, deadline)

    def _stopped(self, failure: Failure, left: list[Time]) -> Failure:
        """Print how to resume, and return `failure`. `left` begins with the time at which the period has stopped."""
        run, check = f"The run for {self._shown(left[0])}", f'"meshcron history {self._name}"'
        is_unfinished = "run_id" in left[0] and "executions" not in left[0]
        if is_unfinished and failure.exit_code == NOT_FOUND:
            self._screen.note(f"{run} is repeated if you resume. First wait until its child jobs have ended.")
        elif is_unfinished:
            self._screen.note(f"{run} continues. Check with {check} that it succeeds, and wait for its child jobs.")
            left = left[1:]
        elif "run_id" not in left[0] and failure.exit_code in {INTERRUPTED, NO_AGENT}:
            self._screen.note(f"{run} may have started. Check {check} before you resume.")
        if left:
            args = ["meshcron", "run", self._name, "--since", left[0]["at"], "--until", left[-1]["at"]]
            args += [f"--env={key}={value}" for key, value in self._body.get("env", {}).items()]
            args += [f"--on={machine}" for machine in self._body.get("agents", ())]
            given = click.get_current_context().params
            args += [
                f"--{key.replace('_', '-')}={given[key]}" for key in ("url", "token_file", "data_dir") if given[key]
            ]
            args += ["--yes"] if given["yes"] else []
            click.echo(f"To resume: {shlex.join(args)}", err=True)  # `note` would replace a line break in a variable
        return failure


def _first_problem(executions: list[Execution]) -> Execution | None:
    """The first execution that stops a period."""
    return first_failure(each for each in executions if not each["reason"].startswith(EXPECTED_SKIPS))


def _summary(executions: list[Execution]) -> str:
    """`export succeeded, upload failed (exit code 3)`. Machines with the same result are merged."""

    def state(each: Execution) -> str:
        status, reason = each["status"], reason_text(each["reason"])
        if status == "success":
            return with_warning("succeeded", each)
        return waiting_text(reason) if status == "waiting" else f"{status}{reason and f' ({reason})'}"

    return ", ".join(dict.fromkeys(f"{each['job_name']} {state(each)}" for each in executions))
