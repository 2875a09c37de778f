"""Tells whether the mail that cron sends for a line still arrives after its import."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Iterator, Mapping

from meshcron.domain.event_types import EventType
from meshcron.domain.model import Job
from meshcron.domain.notices import Receiver
from meshcron.errors import InvalidRequest
from meshcron.service.job_metadata import is_from_user
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import printable
from meshcron.text.cron.crontab import Line

NO_MAIL = frozenset({"", "/dev/null"})
"""The values of MAILTO that discard the output."""

RECEIVER = "cron-mail"
"""The name that the plan suggests for a receiver that mails output."""


class CronMail:
    """The receivers that could replace the mails of cron."""

    def __init__(self, receivers: Mapping[str, Receiver]) -> None:
        self._receivers = receivers

    def remarks(self, line: Line, user: str, job: Job) -> Iterator[str]:
        """The commands that replace cron's mails. They add a receiver without an address, which mails `owner_email`."""
        if (mailto := line.env.get("MAILTO")) in NO_MAIL:
            return
        wanted = recipients(line) if mailto else job.owner_email or f"{user}@localhost"
        event: EventType = "failure" if line.mail_only_failures else "output"
        mailing = {
            name: receiver.to for name, receiver in self._receivers.items() if _mails(name, receiver, job, event)
        }
        if not wanted or wanted not in {to or job.owner_email for to in mailing.values()}:
            commands = []
            if not wanted or job.owner_email != wanted:
                commands.append(f"meshcron set NAME --owner-email {shlex.quote(wanted or 'ADDRESS')}")
            ask_admin = ""
            if all(mailing.values()):
                sender = ["--from", line.env["MAILFROM"]] if line.env.get("MAILFROM") else []
                add = ["meshcron", "notify", "add", self._free_name(), "--kind", "mail", "--on", "output", *sender]
                if is_from_user(job):
                    ask_admin = f"ask an admin to run {shlex.join(add)}"
                else:
                    commands.append(shlex.join(add))
            remedy = ", and ".join(filter(None, (" && ".join(commands), ask_admin)))
            to = printable(mailto) if mailto else f"{user}, if the machine has a mail server"
            what = "the output of failed runs" if line.mail_only_failures else "the output"
            yield f"cron mails {what} to {to}. To keep getting it: {remedy}"
        if mailto and "@localhost" in wanted:
            yield f"the leader sends all mail, so {wanted} is on the leader's machine"

    def _free_name(self) -> str:
        names = itertools.chain([RECEIVER], (f"{RECEIVER}-{number}" for number in itertools.count(2)))
        return next(name for name in names if name not in self._receivers)


def recipients(line: Line) -> str:
    """MAILTO as a value for `owner_email`; "" = there is none, or it is not a list of addresses and users."""
    names = line.env.get("MAILTO", "").replace(",", " ").split()
    try:
        return fields.email(",".join(name if "@" in name else f"{name}@localhost" for name in names), "MAILTO")
    except InvalidRequest:
        return ""


def _mails(name: str, receiver: Receiver, job: Job, event: EventType) -> bool:
    """Whether a receiver mails an event of a job, provided that it has an address."""
    to, on = (job.notify.to, job.notify.on) if job.notify else (None, None)
    is_chosen = receiver.every_job if to is None else name in to
    return receiver.kind == "mail" and is_chosen and event in (receiver.on if on is None else on)
