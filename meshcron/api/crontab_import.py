"""Turns the lines of a crontab into jobs that run as they run today, and says what remains different."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from typing import ClassVar, NamedTuple

from meshcron.api import crontab, fields, forms
from meshcron.api.bodies import JsonObject
from meshcron.api.crontab import Line
from meshcron.api.handler import Handler
from meshcron.api.job_writes import NO_JOB
from meshcron.api.marks import with_source
from meshcron.api.views import Shown
from meshcron.commands import PutJob
from meshcron.errors import InvalidRequest
from meshcron.model import Job

SOURCE = "crontab"
"""The source that imported jobs remember."""

HOST = "meshcron.host"
"""The tag that binds a job to one machine."""

LINES_MAX = 5000

NAME_LETTERS = 40

SYSTEM_SCRIPTS = re.compile(r"\brun-parts\b|/usr/sbin/anacron\b|\be2scrub")
"""Jobs of the system itself, in the crontabs that Debian brings."""

OBEYED = frozenset({"SHELL", "MAILTO", "CRON_TZ", "LOGNAME", "USER", "MAILFROM", "CONTENT_TYPE", "RANDOM_DELAY"})
"""Settings that become something else than a variable of the job."""

_UNUSABLE = re.compile(r"[^\w-]+")
_BEFORE_PROGRAM = re.compile(
    r"(?:\w+=\S*|cd\s+\S+\s*(?:&&|;)|(?:test|\[)\s.*?(?:&&|\|\|)|-\S+|\(|\{)\s*"
    r"|(?:(?:/usr)?/bin/)?(?:sudo(?:\s+-u\s*\S+)?|nice(?:\s+-n?\s*\d+)?|ionice(?:\s+-\S+)*|flock(?:\s+-\S+)*\s+\S+"
    r"|timeout\s+\S+|exec|time|env|bash|sh|python3?|perl|php)\s+"
)
"""What stands before the word that a job is named after."""


class Origin(NamedTuple):
    """Where a crontab lies."""

    agent: str
    user: str
    """The user whose crontab it is; "" = a system crontab, whose lines name the user."""
    timezone: str
    debian: bool
    """Whether Debian's cron reads it. Others obey CRON_TZ, and only leave out a line that is wrong."""
    own_user: str
    """The user that the agent runs as."""
    run_as: tuple[str, ...]
    """Other users that jobs may run as there."""


class Planned(NamedTuple):
    """What becomes of one line."""

    number: int
    kind: str
    """job, same (it is there), setting, off (commented out), left (a job of the system) or error."""
    body: JsonObject
    remarks: tuple[str, ...]


def planned(text: str, origin: Origin, stored: Callable[[str], Job | None]) -> list[Planned]:
    """What becomes of each line. `stored` finds the job of a name."""
    lines = crontab.read(text, system=not origin.user)
    ignored = crontab.ignored_because(text, lines) if origin.debian else ""
    taken: set[str] = set()
    found: list[Planned] = []
    for line in lines:
        if line.kind != "job":
            remark = line.why
            found.append(Planned(line.number, line.kind, {}, (remark,) if remark else ()))
        elif not origin.user and SYSTEM_SCRIPTS.search(line.command):
            found.append(Planned(line.number, "left", {}, ("a job of the system itself: leave it to cron",)))
        else:
            body, remarks = _job(line, origin)
            body["name"], is_there = _free_name(line, origin, body, taken, stored)
            if ignored:
                remarks.insert(0, f"it does not run today: cron ignores this file, because {ignored}")
            found.append(Planned(line.number, "same" if is_there else "job", body, tuple(remarks)))
    return found


def _job(line: Line, origin: Origin) -> tuple[JsonObject, list[str]]:
    """The body of a job, without its name, and what remains different."""
    remarks: list[str] = []
    env = {key: value for key, value in line.env.items() if key not in OBEYED}
    body: JsonObject = {
        "schedule": line.schedule,
        "command": line.command,
        "timezone": origin.timezone,
        "tags": {HOST: origin.agent},
        "disabled": True,
    }
    if not line.schedule.startswith("@"):
        body["crontab_days"] = True
    if zone := line.env.get("CRON_TZ"):
        if origin.debian:
            remarks.append(f"Debian's cron does not obey CRON_TZ={zone}: the job keeps the time zone of the machine")
        else:
            body["timezone"] = zone
    shell = line.env.get("SHELL", "/bin/sh")
    if shell != "/bin/sh":
        body |= {"command": f"{shlex.quote(shell)} -c {shlex.quote(line.command)}", "shell": False}
    if line.stdin:
        body["payload"] = line.stdin
    if env:
        body["env"] = env
    if any("$" in value for value in env.values()):
        remarks.append("cron does not replace $NAME in a setting, and neither does meshcron")
    user = origin.user or line.user
    if user != origin.own_user:
        body["run_as_user"] = user
    if user not in (origin.own_user, *origin.run_as):
        remarks.append(f'runs as {user}: the configuration of {origin.agent} needs run_as = ["{user}"]')
    if mail := line.env.get("MAILTO"):
        if all("@" in address for address in mail.split(",")):  # else it is a user of the machine, such as root
            body["owner_email"] = mail
        remarks.append(f"cron mails its output to {mail}: see meshcron notify")
    return body, remarks


def _free_name(
    line: Line, origin: Origin, body: JsonObject, taken: set[str], stored: Callable[[str], Job | None]
) -> tuple[str, bool]:
    """A name made of the program and the machine, and whether this very job is there already."""
    text = line.command
    while skipped := _BEFORE_PROGRAM.match(text):
        text = text[skipped.end() :]
    words = text.split() or line.command.split()
    program = _UNUSABLE.sub("-", re.split(r"[;|&<>]", words[0])[0].rpartition("/")[2].partition(".")[0])
    host = _UNUSABLE.sub("-", origin.agent)
    plain = f"{program.strip('-')[:NAME_LETTERS] or 'job'}-{host[:NAME_LETTERS]}"
    number = 1
    while True:
        name = plain if number == 1 else f"{plain}-{number}"
        there = stored(name)
        if name not in taken and (there is None or _is_same(there, body)):
            taken.add(name)
            return name, there is not None
        number += 1


def _is_same(stored: Job, body: JsonObject) -> bool:
    """Whether a stored job was made of this line; somebody may have edited its other settings."""
    return (stored.command, stored.schedule) == (body["command"], body["schedule"])


class Import(Handler):
    """`POST /v1/import`: the jobs of a crontab."""

    NEEDS: ClassVar = {"POST": "editor"}

    async def post(self) -> None:
        """Answers with what becomes of each line. With `dry_run` nothing is stored; else the new jobs are, disabled."""
        body = self.body()
        text = body.get("crontab")
        if not isinstance(text, str):
            raise InvalidRequest("crontab", "is missing", "the text of the crontab")
        if text.count("\n") > LINES_MAX:
            raise InvalidRequest("crontab", f"has more than {LINES_MAX} lines", "send it in pieces")
        agent = fields.line()(body.get("agent") or self.context.settings.agent, "agent")
        facts = next((one.facts for one in self.context.service.members() if one.name == agent), {})
        origin = Origin(
            agent=agent,
            user=fields.account(body.get("user") or "", "user"),
            timezone=fields.timezone(body.get("timezone") or "", "timezone"),
            debian=fields.choice("debian", "cronie")(body.get("cron") or "debian", "cron") == "debian",
            own_user=facts.get("meshcron.user", "root"),
            run_as=tuple(facts.get("meshcron.run_as", "").split(",")),
        )
        plan: list[Planned] = []
        jobs: dict[int, Job] = {}
        for each in planned(text, origin, self._stored):
            try:
                if each.kind == "job":
                    jobs[each.number] = self._made(each.body)
                plan.append(each)
            except InvalidRequest as error:  # such as a job for 31 February, which cron takes and never runs
                plan.append(Planned(each.number, "error", {}, (f"meshcron does not take this job: {error}",)))
        if not self.query.flag("dry_run"):
            for job in jobs.values():
                await self.context.service.put_job(PutJob(job=job, if_revision=NO_JOB, actor=self.actor))
        self.show({"lines": [self._shown(each, jobs.get(each.number)) for each in plan]})

    def _made(self, body: JsonObject) -> Job:
        """The job of a line. Raises InvalidRequest."""
        job = with_source(forms.job_form(body), SOURCE)
        self.context.service.check_job(PutJob(job=job))
        return job

    def _stored(self, name: str) -> Job | None:
        facts = self.context.service.job_facts(name)
        return facts.job if facts else None

    def _shown(self, each: Planned, job: Job | None) -> Shown:
        words = self.context.board.ahead(job, 0).words if job else ""
        return {"line": each.number, "kind": each.kind, "job": each.body, "words": words, "remarks": each.remarks}
