"""The machine and user of a crontab, and the job that one of its lines becomes there."""

from __future__ import annotations

import re
from typing import NamedTuple, cast

from meshcron.domain.model import HOST_TAG, may_run_as
from meshcron.errors import InvalidRequest
from meshcron.formats.run_as import listed_users
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.service import Service
from meshcron.text import secret_variables
from meshcron.text.cron import crontab
from meshcron.text.cron.crontab import Line
from meshcron.text.cron.crontab_schedules import Dialect
from meshcron.text.cron.crontab_shell import in_shell

NAME_BYTES = 40
"""The most bytes that the program's name and the machine's name each contribute to a job name."""

CRON_SETTINGS = frozenset({"MAILTO", "CRON_TZ", "LOGNAME", "MAILFROM", "CONTENT_TYPE", "RANDOM_DELAY"})
"""Crontab settings for cron itself. They do not identify a job, because older versions left them out of its `env`."""

_BEGINS_WITH_USER = re.compile(r"(root|www-data|nobody)\s")

_UNUSABLE = re.compile(r"[^\w-]+")

_BEFORE_PROGRAM = re.compile(
    r"(?:\w+=\S*|cd\s+\S+\s*(?:&&|;)|(?:test|\[)\s.*?(?:&&|\|\|)|-\S+|\(|\{)\s*"
    r"|(?:(?:/usr)?/bin/)?(?:sudo(?:\s+-u\s*\S+)?|nice(?:\s+-n?\s*\d+)?|ionice(?:\s+-\S+)*|flock(?:\s+-\S+)*\s+\S+"
    r"|timeout\s+\S+|exec|time|env|bash|sh|python3?|perl|php)\s+"
)
"""A prefix of a command, such as `sudo` or `cd DIR &&`. The job is named after the word that follows."""


class CrontabOrigin(NamedTuple):
    """The machine and user that a crontab comes from."""

    agent: str
    user: str
    """The user whose crontab it is; "" = a system crontab, whose lines name the user."""
    timezone: str
    dialect: Dialect
    own_user: str
    """The user that the agent runs as; "" = the cluster has no such machine."""
    run_as: tuple[str, ...]
    """Other users that jobs may run as there."""

    @property
    def debian(self) -> bool:
        """Whether Debian's cron reads the crontab. Other crons skip a wrong line, not the whole file."""
        return self.dialect == "debian"

    def obstacle(self, user: str) -> str:
        """Why meshcron cannot run a job of this user there; "" = it can."""
        if not self.own_user:
            return f"the cluster has no machine named {self.agent}"
        if self.own_user not in {user, "root"}:
            return f"the job runs as {user}, so the agent {self.agent} must run as root"
        if may_run_as(user, self.own_user, self.run_as):  # on any version: a job of the own user names no user
            return ""
        return f'the job runs as {user}, so the configuration of {self.agent} needs run_as = ["{user}"]'

    def job_body(self, line: Line) -> tuple[JsonObject, list[str]]:
        """The body of a job, without its name, and what remains different."""
        remarks: list[str] = []
        env = {key: value for key, value in line.env.items() if key not in CRON_SETTINGS}
        body: JsonObject = {
            "schedule": line.schedule,
            "command": line.command,
            "timezone": self.timezone,
            "tags": {HOST_TAG: self.agent},
            "disabled": True,
            "crontab_days": not line.schedule.startswith("@"),
            **({"concurrency": "forbid"} if self.dialect == "busybox" else {}),  # it skips a line that is still running
        }
        if self.user and _BEGINS_WITH_USER.match(line.command):
            # "0 3 * * * root backup" was probably copied from /etc/crontab. Here it would run the program "root".
            remarks.append("the command begins with a user: for a system crontab, use --system or leave the user empty")
        if line.env.get("CRON_TZ") and not self.debian:
            body["timezone"] = line.env["CRON_TZ"]
        if "TZ" in env:
            remarks.append("TZ applies to the command and not to the schedule, as in cron")
        if env.get("HOME"):
            body["cwd"] = env["HOME"]
        shell = env.pop("SHELL", "/bin/sh")
        if shell != "/bin/sh":
            env["SHELL"] = shell
            body |= {"command": in_shell(shell, line.command), "shell": False}
        if line.stdin:
            body["payload"] = line.stdin
            remarks.append(r"the command ends at %, as in cron, and the rest is its input; \% is a percent sign")
        if env:
            body["env"] = env
        if any("$" in value for value in env.values()):
            remarks.append("cron does not expand $NAME in a setting, and neither does meshcron")
        user = self.user or line.user
        if user != (self.own_user or "root"):
            body["run_as_user"] = user
        return body, remarks

    def job_name(self, command: str, user: str) -> str:
        """A name made of `user` and the program; for the agent's own user (""), of the program and the machine."""
        text = command = secret_variables.replace_assigned(command, lambda *_: "")
        while skipped := _BEFORE_PROGRAM.match(text):
            text = text[skipped.end() :]
        program = re.split(r"[\s;|&<>]", text or command)[0].rpartition("/")[2].partition(".")[0]
        parts = (
            _UNUSABLE.sub("-", part).strip("-") or "job"
            for part in ((user, program) if user else (program, self.agent))
        )
        return "-".join(part.encode()[:NAME_BYTES].decode(errors="ignore") for part in parts)


def origin_of(service: Service, body: JsonObject, own_agent: str) -> CrontabOrigin:
    """`body`: as `POST /v1/import` takes it. Raises InvalidRequest."""
    agent = fields.line()(body.get("agent") or own_agent, "agent")
    zone = fields.timezone(body.get("timezone") or "", "timezone")
    service.schedules.explain("@daily", zone, "", 0)  # rejects an unknown zone once, and not for each line
    facts = next((member.facts for member in service.cluster.member_views() if member.name == agent), None)
    if not isinstance(added := body.get("run_as") or [], list):
        raise InvalidRequest("run_as", "must be an array", 'use an array such as ["anna"]')
    return CrontabOrigin(
        agent=agent,
        user=fields.account(body.get("user") or "", "user"),
        timezone=zone,
        dialect=cast(Dialect, fields.choice(*crontab.DIALECTS)(body.get("cron") or "debian", "cron")),
        own_user="" if facts is None else facts.get("meshcron.user", "root"),
        run_as=(*listed_users(facts or {}), *(fields.account(user, "run_as") for user in added)),
    )
