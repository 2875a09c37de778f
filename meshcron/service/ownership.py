"""Decides which jobs belong to a user token, and what such a token may store (docs/access.md).

A job belongs to a Unix user if that user's token has created it, or if it came from that user's crontab while the user
had a token. The mark SOURCE records that.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from functools import cached_property

from msgspec.structs import replace

from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.job_fields import ALL_FIELDS, BLANK_JOB
from meshcron.domain.model import HOST_TAG, Job, without_counts
from meshcron.errors import InvalidRequest, UnknownJob
from meshcron.formats.api_constants import CRONTAB_LINE
from meshcron.formats.run_as import listed_users
from meshcron.service.caller import only_own_jobs
from meshcron.service.crontab_lines import LineMark
from meshcron.service.job_metadata import is_from_user, is_managed, line_of, source_of, with_source
from meshcron.service.service import Service

JOBS_MAX = 100
"""The most jobs of one user, because all users share the limits of the cluster."""

ALLOWED = frozenset(
    """
    name displayname description owner metadata disabled paused_until paused_by ephemeral owner_email notify
    schedule schedule_seed timezone crontab_days weeks jitter blackout skip starts_at_wall_us expires_at_wall_us
    catch_up start_deadline_us overdue_after_us concurrency on_lost standalone tags parent_jobs when otherwise
    retries retry_delay_us retry_backoff pause_after timeout_us success_exit_codes warning_exit_codes
    run_as_user command shell payload env parameters cwd umask nice limits only_if executor executor_config
    """.split()
)
"""The attributes of Job that affect only that job, or apply after the switch of user. Every other one, and so every
new one, must have its default."""

_REFUSED = tuple(name for name in Job.__struct_fields__ if name not in ALLOWED)
_KEYS = {field.attribute: field.key for field in ALL_FIELDS.values()}


class Ownership:
    """The jobs of users, as one request sees them. `account` is the caller's Unix user, or "" if it has a role."""

    def __init__(self, service: Service, account: str) -> None:
        self._service = service
        self.account = account

    def owner(self, job: Job) -> str:
        """The user whom a job belongs to; "" = none."""
        user = job.run_as_user
        if not user or _refused_key(job, user) or self._agent_user(machine_of(job)) == user:
            return ""  # whoever controls a job of the agent's user can read the cluster key
        if self._service.catalog.has_new_rules:
            return user if is_from_user(job) else ""
        parents = (parent.job for parent in self._service.jobs(job.parent_jobs))
        return user if is_owned_by_old_rule(job, parents, self._token_expiries) else ""

    def is_for_user(self, user: str, machine: str = "") -> bool:
        """Whether new jobs from the crontab of `user` on `machine` will belong to that user."""
        if self.account or self._agent_user(machine) == user:
            return bool(user) and user == self.account
        return self._token_expiries.get(user, 0) > self._service.cluster.cluster_wall_us()

    def other_owner(self, job: Job) -> str:
        """The user who owns a job or has written it, unless that is the caller. An admin's files leave it alone."""
        return "" if self.account else job.run_as_user if is_from_user(job) else self.owner(job)

    def is_visible(self, job: Job) -> bool:
        """Whether the caller may know of a job, and act on it."""
        return not self.account or self.owner(job) == self.account

    def uids(self) -> list[int]:
        """The jobs that are visible."""
        return [attrs.uid for attrs in self._service.all_job_attributes() if self.is_visible(attrs.job)]

    def check_visible(self, name: str) -> None:
        """Raises UnknownJob, as for a job that does not exist."""
        if not (view := self._service.find_job(name)) or not self.is_visible(view.job):
            raise UnknownJob(name)

    def check_name(self, name: object) -> None:
        """Raises InvalidRequest if storing a job of this name would replace one that is not visible."""
        if self.account and (stored := self._service.find_job(name)) and not self.is_visible(stored.job):
            raise self._refusal("name", "is taken by a job that is not yours", "choose another name")

    def check_edit(self, job: Job) -> None:
        """Raises InvalidRequest if an admin would take a job from a user, or give one away with its output."""
        if not (stored := self._service.catalog.named(job.name)):
            return
        before, after = self.owner(stored.job), self.owner(job)
        if before:
            parents = self._service.jobs([name for name in job.parent_jobs if name not in stored.job.parent_jobs])
            if after != before or any(self.owner(parent.job) != before for parent in parents):
                key = _refused_key(job, before) or ("parent_jobs" if after else "tags")
                raise InvalidRequest(key, f"cannot have this value in a job of the user {before}", "add another job")
        elif after and (stored.recorded or stored.open_ids):
            why = f"the token of {after} could then read the job's earlier output"
            raise InvalidRequest("run_as_user", why, "add another job")

    def is_in_source(self, job: Job, source: str) -> bool:
        """Whether a job has this source, and the caller's files may delete it."""
        return source_of(job) == source and self.is_visible(job) and not self.other_owner(job)

    def checked(self, job: Job, *, unsaved: Container[object] = (), added: int = 0) -> Job:
        """A job as the caller may store it. Its user is the default, and so is that user's only machine.

        The same request stores the jobs in `unsaved`, and has already planned `added` new ones. Raises InvalidRequest.
        """
        if not self.account:
            return job
        self.check_name(job.name)
        view = self._service.find_job(job.name)
        stored = view.job if view else None
        if stored is None and self._count + added >= JOBS_MAX:
            raise self._refusal("name", f"would exceed the limit of {JOBS_MAX} jobs for each user", "delete a job")
        job = replace(job, run_as_user=job.run_as_user or self.account, tags=self._checked_tags(job, stored))
        if key := _refused_key(job, self.account):
            raise self._refusal(key, "is not allowed for a user token", "leave it out, or ask an admin to add the job")
        has_new_mark = line_of(job) not in {"", stored and line_of(stored)}
        if has_new_mark and not LineMark.parse(line_of(job)).is_of(self.account):
            # An import would replace that line with this job.
            raise self._refusal(f"metadata.{CRONTAB_LINE}", "marks the crontab line of another user", "leave it out")
        for name in job.parent_jobs:
            parent = self._service.find_job(name)
            is_kept = stored and name in stored.parent_jobs
            if not (is_kept or (self.is_visible(parent.job) if parent else name in unsaved)):
                raise self._refusal("parent_jobs", f"you have no job named {name!r}", "add it, or correct the name")
        return with_source(job, source_of(job), self.account)

    def imported(self, job: Job, user: str, *, added: int) -> Job:
        """A new job from the crontab of `user`, as the caller may store it. "" = a system crontab."""
        if self.account or not self.is_for_user(user):
            return self.checked(job, added=added)
        marked = with_source(job, source_of(job), user)
        return marked if self.owner(marked) else job

    def _checked_tags(self, job: Job, stored: Job | None) -> dict[str, str] | None:
        """A stored job may stay on a machine that no longer lists its user, who can then still disable it."""
        if stored and (not job.tags or job.tags == stored.tags):
            return stored.tags
        machines = self._machines()
        allowed = [{HOST_TAG: machine} for machine in machines]
        if job.tags in allowed:
            return job.tags
        if not job.tags and len(allowed) == 1:
            return allowed[0]
        why = f"must name one machine with {self.account} in its setting run_as"
        remedy = f"use --on NAME, or the tag {HOST_TAG}=NAME, with {' or '.join(machines)}"
        raise self._refusal("tags", why, remedy if machines else "ask an admin to add it")

    def _refusal(self, field: str, why: str, remedy: str) -> InvalidRequest:
        return InvalidRequest(field, why, f"{remedy}; {only_own_jobs(self.account)}")

    def _machines(self) -> list[str]:
        """The machines on which the caller may add jobs."""
        listing = (name for name, facts in self._facts.items() if self.account in listed_users(facts))
        return sorted(name for name in listing if self._agent_user(name) != self.account)

    def _agent_user(self, machine: str) -> str:
        return self._facts.get(machine, {}).get("meshcron.user", "")

    @cached_property
    def _count(self) -> int:
        return len(self.uids())

    @cached_property
    def _token_expiries(self) -> dict[str, int]:
        """When the last token of each user expires."""
        tokens = sorted(self._service.catalog.tokens(), key=lambda token: token.expires_wall_us or INDEFINITE_US)
        return {token.user: token.expires_wall_us or INDEFINITE_US for token in tokens if token.user}

    @cached_property
    def _facts(self) -> dict[str, dict[str, str]]:
        return {member.name: dict(member.facts) for member in self._service.cluster.member_views()}


def is_owned_by_old_rule(job: Job, parents: Iterable[Job], with_token: Container[str]) -> bool:
    """The rule of the last release: a job belongs to the user that it runs as, whose token could have written it."""
    user = job.run_as_user
    is_claimed = is_from_user(job) or (user in with_token and not is_managed(job))
    return is_claimed and not any(_refused_key(member, user) for member in (job, *parents))


def _refused_key(job: Job, user: str) -> str:
    """The first field that a token for `user` cannot have written; "" if there is none."""
    refused = {
        "run_as_user": job.run_as_user != user,
        "executor": job.is_monitor,
        "tags": set(job.tags or ()) != {HOST_TAG},
        "notify.to": bool(job.notify and job.notify.to),  # a receiver may be the ping URL of another job
    } | {_KEYS.get(name, name): getattr(job, name) != getattr(BLANK_JOB, name) for name in _REFUSED}
    return next((key for key, is_refused in refused.items() if is_refused), "")


def machine_of(job: Job) -> str:
    """The machine of a job that a user token could have written."""
    return without_counts(job.tags)[HOST_TAG]
