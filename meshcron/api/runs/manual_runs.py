"""Handlers that run a job, or a one-off command, on agents that the caller chooses."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import ClassVar

from msgspec.structs import replace

from meshcron.api.access.auth import new_id
from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import LEFT, NO_JOB
from meshcron.api.runs import runs
from meshcron.api.schema import fields, forms
from meshcron.api.schema.bodies import JsonObject, printable
from meshcron.domain.commands import DeleteJob, PutJob, RunJob
from meshcron.domain.model import FACT_PREFIX, History, Job, has_tags, without_counts
from meshcron.errors import Conflict, Forbidden, InvalidRequest

WHERE = ("agents", "tags", "all")
"""Keys of a command that say where it runs."""

TAKEN = frozenset(
    {*WHERE, *"command shell env cwd run_as_user payload timeout nice limits success_exit_codes secrets".split()}
)
"""The allowed keys of a command. Others are refused, because a typo could run the command on all machines."""

MARK_LETTERS = 8
"""The length of the unique suffix in the name of a command's job."""

PROGRAM_LETTERS = 30

_UNUSABLE = re.compile(r"[^A-Za-z0-9_]")


class RunOnHandler(Handler):
    """`POST /v1/jobs/{name}/run-on`: runs a job on the agents that the body names.

    This is a path of its own, because a leader of an older version would ignore the names and run the job on all agents
    that its tags select.
    """

    NEEDS: ClassVar = {"POST": "operator"}

    async def post(self, name: str) -> None:
        """Runs the job now, and answers as for any manual run."""
        agents = agents_of(self.body().get("agents"))
        check_agents(self, fields.name(name, "name"), agents)
        await runs.start(self, name, agents)


class ExecHandler(Handler):
    """`POST /v1/exec`: runs a command at once on the agents that match.

    The command is recorded as a run of a new job. No list shows that job, and it is deleted when its history expires.
    """

    NEEDS: ClassVar = {"POST": "editor"}

    async def post(self) -> None:
        """Answers as a run does, with the job that was made for the command."""
        body = {key: value for key, value in self.body().items() if value is not None}
        agents = self._chosen(body)
        service, job = self.context.service, self._job(body)
        await service.put_job(PutJob(job=job, if_revision=NO_JOB, actor=self.actor), self.key and f"{self.key}+job")
        try:
            await runs.launch(self, RunJob(name=job.name, actor=self.actor, on=agents))
        except (InvalidRequest, Conflict):  # such as an unknown agent: nothing has run, so nothing is recorded
            await service.delete_job(DeleteJob(name=job.name, actor=self.actor))
            raise

    def _chosen(self, body: JsonObject) -> tuple[str, ...]:
        """The agents that the body names; none where it has tags or wants all. Raises InvalidRequest."""
        for key in body.keys() - TAKEN:
            raise InvalidRequest(printable(key), "is not known here", f"known are {', '.join(sorted(TAKEN))}")
        if [bool(body.get(key)) for key in WHERE].count(True) != 1:
            hint = '"agents": ["web2"], "tags": {"role": "web"}, or "all": true'
            raise InvalidRequest("agents", "give exactly one of agents, tags or all", hint)
        if "all" in body:
            fields.flag(body["all"], "all")
        return agents_of(body["agents"]) if body.get("agents") else ()

    def _job(self, body: JsonObject) -> Job:
        """The job that keeps the record of the command. Raises InvalidRequest."""
        command = fields.text(body.get("command", ""), "command")
        made = {key: value for key, value in body.items() if key not in {"agents", "all"}}
        mark = (self.key or new_id())[:MARK_LETTERS]
        job = forms.job_form({**made, "name": f"exec-{_program(command)}{mark}", "schedule": "@manually"})
        wanted = without_counts(job.tags)
        members = self.context.service.members()
        if not any(has_tags(wanted, each.tags, each.facts) for each in members if each.status != LEFT):
            asked = ", ".join(f"{key}={value}" for key, value in wanted.items())
            raise InvalidRequest("tags", f"no agent has {printable(asked)}", '"meshcron members" shows their tags')
        if agents := body.get("agents"):
            # A later run that names no agents must not run everywhere. A tag with several names matches no agent.
            job = replace(job, tags={f"{FACT_PREFIX}host": ",".join(agents_of(agents))})
        return replace(job, listed=False, owner=self.actor, history=History(runs=forms.HISTORY_RUNS_MAX))


def _program(command: str) -> str:
    """The first word of a command as a part of a name, such as `uptime-`; "" where it has no usable letters."""
    words = command.split()
    letters = _UNUSABLE.sub("", words[0].rpartition("/")[2])[:PROGRAM_LETTERS] if words else ""
    return f"{letters}-" if letters else ""


def may_run_on(handler: Handler, job: Job) -> list[str]:
    """The names of the agents on which the caller may run a job. An operator may use only agents that match the job's
    tags. An editor may use all agents, because an editor could change the tags anyway."""
    caller, wanted = handler.clearance.caller, without_counts(job.tags)
    everywhere = caller is not None and caller.may("editor")
    members = handler.context.service.members()
    return [each.name for each in members if everywhere or has_tags(wanted, each.tags, each.facts)]


def check_agents(handler: Handler, name: str, agents: Sequence[str]) -> None:
    """Raises Forbidden where the caller may not run a job on one of these agents, and UnknownJob. Agents that do not
    exist are left to the leader."""
    allowed = may_run_on(handler, handler.context.service.job(name).job)
    for agent in agents:
        if agent not in allowed and any(agent == each.name for each in handler.context.service.members()):
            raise Forbidden(f"{agent!r} does not have the tags of {name!r}: this needs a token with the role editor")


def agents_of(value: object) -> tuple[str, ...]:
    """The names of agents in a body, each once. Raises InvalidRequest."""
    named = fields.items(value, "agents", fields.line()) if value is not None else ()
    if not named or "" in named:
        raise InvalidRequest("agents", "names no agent", 'e.g. "agents": ["web2"]')
    return tuple(dict.fromkeys(named))
