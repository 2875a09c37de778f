"""Keeps the shell of a crontab when `set` gives an imported job a new command."""

from __future__ import annotations

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.jobs.jobs import Job
from meshcron.formats.api_constants import CRONTAB_LINE
from meshcron.text.cron.crontab_shell import new_command, text_in


def command_changes(client: Client, stored: Job, changes: Job) -> Job:
    """The fields that run the command of `changes` in the shell of the job's crontab, if it has one."""
    shell = (stored.get("env") or {}).get("SHELL", "")
    if not shell or "shell" in changes or not (text_in(shell, stored["command"]) or _is_imported(client, stored)):
        return {}
    return new_command(changes["command"], stored["command"], shell, uses_shell=stored["shell"])


def _is_imported(client: Client, stored: Job) -> bool:
    return any(
        CRONTAB_LINE in job.get("metadata", ()) for job in client.get(url_path("export"), {"name": stored["name"]})
    )
