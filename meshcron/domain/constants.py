"""The constants of the data model that most commands need: units of time, and roles.

They are separate from model.py so that the command line can use them without loading msgspec.
"""

from __future__ import annotations

from typing import Literal

SECOND_US = 1_000_000
MINUTE_US = 60 * SECOND_US
HOUR_US = 60 * MINUTE_US
DAY_US = 24 * HOUR_US

INDEFINITE_US = 253_402_300_799 * SECOND_US
"""The end of the year 9999. A job's pause without an end lasts until then."""

PAUSED_BY_FAILURES = "meshcron after "
"""The start of `paused_by` if `pause_after` has paused a job. It is stored, and no token can have such a name."""

PAUSED_BY_CRONTAB = "its crontab: "
"""The same, if the line of a job has returned to cron or is gone (crontab_link.py)."""

PROJECT_SEPARATOR = "/"
"""Separates a Compose project from its service in a job's `container`. The name of a container cannot contain it."""

GRACE_US = 10 * SECOND_US
"""How long a process may take to exit after SIGTERM, before it gets SIGKILL."""

LEFT_RUNNING = "the command may still be running in the container"
"""Part of the stored reason of an execution that was stopped by an agent that cannot signal its processes."""

Role = Literal["local", "viewer", "operator", "editor", "admin"]
RANKS: tuple[Role, ...] = ("local", "viewer", "operator", "editor", "admin")
"""All roles, weakest first.

Each role includes the rights of the roles before it. `local` is the role of a worker's own token: it sees the agents
and the leader, but no jobs.
"""
ROLES = RANKS[1:]
"""The roles that can be given to a user's token."""

JOB_ROLE = "job"
"""What the API and the pages show as the role of a token that is limited to certain jobs."""

USER_ROLE = "user"
"""Likewise for a token that manages the jobs of one Unix user."""

DEFAULT_START_DEADLINE_US = HOUR_US
"""How late a run may start, unless its job sets another deadline. Stored jobs omit this value, so it cannot change."""

REBOOT_TIMEOUT_US = 15 * MINUTE_US
"""How long a machine may take to reboot, if the job has no timeout."""

OUTPUT_TAIL_BYTES = 4096
"""The size of the output tail in an execution record. The full output stays on the machine that ran the job."""

SCHEDULE_SEPARATOR = ";"
"""Separates the cron expressions of a schedule that has several."""

SOURCE = "meshcron.source"
"""The key in a job's metadata for the source label of the `apply` that owns the job, or of the import that created it.

If the job belongs to a user, that user and a line break come first. No label can contain one.
"""

ROLLBACK_SOURCE = "rollback"
"""The source of the jobs that a user has restored after a rollback of the only voter."""

IMPORT_SOURCES = ("crontab", "dkron", "ofelia", ROLLBACK_SOURCE)
"""The sources of jobs that were imported once. Any other source is a set of files that is applied repeatedly."""

STOPPED_EXIT_CODES = frozenset({124, *range(129, 160)})
"""The exit codes with which timeout(1) and a shell report that a signal has ended a command."""

SHELL_START_ERRORS = frozenset({126, 127})
ENGINE_START_ERRORS = SHELL_START_ERRORS | {125, 128}
"""The exit codes with which a shell, and Docker or Podman, report that they cannot start a command."""

REDIRECTED_WRITE = 47
"""The exit code of an HTTP job whose write has failed at a redirect. It is not retried, because the server may have
done the work. curl and the API scripts use this code for redirects too."""

GATE_PORT = 8946
"""The default of `gate_port`, also used for a `join` address without a port."""
