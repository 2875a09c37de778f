"""Keeps the shell of a crontab when the form gives an imported job, or its copy, a new command."""

from __future__ import annotations

from meshcron.domain.model import Job
from meshcron.service.job_metadata import line_of
from meshcron.service.schema import forms
from meshcron.text.cron.crontab_shell import new_command, text_in


def in_crontab_shell(edited: Job, stored: Job) -> Job:
    """The edited job, whose new command runs in the shell of the stored job's crontab. Raises InvalidRequest."""
    shell = (stored.env or {}).get("SHELL", "")
    is_imported = text_in(shell, stored.command) or line_of(stored)
    if not is_imported or edited.command == stored.command or edited.shell != stored.shell:
        return edited
    return forms.job_patch(new_command(edited.command, stored.command, shell, uses_shell=stored.shell), edited)
