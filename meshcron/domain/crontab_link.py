"""The mark that ties an imported job to its crontab line, and the pause that follows if the line has changed."""

from __future__ import annotations

import shlex

import msgspec
from msgspec.structs import replace

from meshcron.domain.constants import INDEFINITE_US, PAUSED_BY_CRONTAB
from meshcron.domain.model import Job, Link

LINK = "meshcron.crontab"
"""The key of the mark in a job's metadata. Only an import writes it."""

RETURNED = f"{PAUSED_BY_CRONTAB}cron has the line"
EDITED = f"{PAUSED_BY_CRONTAB}the line was edited"
DELETED = f"{PAUSED_BY_CRONTAB}the line was deleted"
"""The values of `paused_by`. A skipped run stores one in its reason."""


def link_of(job: Job) -> Link | None:
    """None = the job has no known line."""
    text = job.metadata and job.metadata.get(LINK)
    return msgspec.json.decode(text, type=Link) if text else None


def with_link(job: Job, link: Link) -> Job:
    """The job with this mark."""
    return replace(job, metadata=(job.metadata or {}) | {LINK: msgspec.json.encode(link).decode()})


def paused_by_crontab(job: Job, cause: str) -> Job:
    """The job with the pause for RETURNED, EDITED or DELETED."""
    return replace(job, paused_until=INDEFINITE_US, paused_by=cause)


def is_paused_by_crontab(job: Job) -> bool:
    """Whether the job waits for a decision about its line."""
    return job.paused_by.startswith(PAUSED_BY_CRONTAB)


def is_retired(job: Job) -> bool:
    """Whether a take-over has disabled the job of a deleted line. Its pause matters only if it is enabled again."""
    return job.disabled and is_paused_by_crontab(job)


def described(user: str, file: str) -> str:
    """The crontab that cron reads for a Link's user and file."""
    return f"the crontab of {user}" if user else file


def take_over_command(user: str, file: str) -> str:
    """The command that takes over the crontab that cron reads. It must never name a file that a user has chosen."""
    return shlex.join(["meshcron", "import", "crontab", *(["--user", user] if user else [file]), "--take-over"])


def pause_explanation(job: Job) -> str:
    """Why a job's crontab has paused it, and the choices; "" = it has not."""
    if not is_paused_by_crontab(job) or not (link := link_of(job)):
        return ""
    crontab = f"{described(link.user, link.file)} on {link.machine}"
    again = f"To take it over again, run there: {take_over_command(link.user, link.file)}"
    if job.paused_by == DELETED:
        cause = f"Its line is no longer in {crontab}. To keep the job without it: meshcron resume {job.name}"
        cause += f". If the line was rewritten, cron runs the new one. {again}"
    else:
        cause = (
            f"Its line in {crontab} {'has returned to cron' if job.paused_by == RETURNED else 'was edited'}. {again}"
        )
    return f"{cause}. To remove the job: meshcron rm {job.name}"
