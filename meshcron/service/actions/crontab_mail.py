"""Tells whether the mail that cron sends for a line still arrives after its import."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from meshcron.domain.model import Job
from meshcron.domain.notices import Receiver
from meshcron.domain.subscriptions import NO_MAIL, mailboxes, subscriptions_of
from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields
from meshcron.text.cron.crontab import Line

_REDIRECTED = re.compile(r"(?:(?<![2>])>>?\s*[^\s>]+\s+2>>?|2>>?\s*[^\s>&]+\s+1?>>?|&>>?)\s*[^\s>]+\s*$")
"""The end of a command that leaves cron no output, such as `>/dev/null 2>&1`."""


class CronMail:
    """The receivers that could replace the mails of cron."""

    def __init__(self, receivers: Mapping[str, Receiver]) -> None:
        self._receivers = receivers

    def remarks(self, line: Line, user: str, job: Job) -> Iterator[str]:
        """Who would lose the mail that cron sends for a line. It names no command that only an admin may use."""
        if line.env.get("MAILTO") in NO_MAIL or _REDIRECTED.search(line.command):
            return
        wanted = job.owner_email or recipients(line) or f"{user}@localhost"
        event = "failure" if line.mail_only_failures else "output"
        mails = [mail for mail in subscriptions_of(self._receivers, job) if mail.receiver.kind == "mail"]
        if mailboxes(wanted) <= mailboxes(",".join(mail.to or mail.receiver.to for mail in mails if event in mail.on)):
            if "@localhost" in wanted:
                yield f"the leader sends all mail, so {wanted} is on the leader's machine"
            return
        steps = ["set MAILTO to a full address"] if "@localhost" in wanted else []
        steps += [] if mails else ["have an admin add a mail receiver"]
        remedy = ", and ".join(steps) or f"give the job the owner_email {wanted}, and the event {event}"
        yield f"{user} loses cron's mail. To keep it, {remedy}"


def recipients(line: Line) -> str:
    """MAILTO as a value for `owner_email`; "" = there is none, or it is not a list of addresses and users."""
    names = line.env.get("MAILTO", "").replace(",", " ").split()
    try:
        return fields.email(",".join(name if "@" in name else f"{name}@localhost" for name in names), "MAILTO")
    except InvalidRequest:
        return ""
