"""Links the jobs of an import to their lines, and applies to a job what has changed in its line."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable

from msgspec.structs import replace

from meshcron.crontab_files import is_system_file
from meshcron.domain.crontab_link import DELETED, is_paused_by_crontab, link_of, paused_by_crontab, with_link
from meshcron.domain.model import HOST_TAG, Job, Link
from meshcron.domain.versions import usable_protocol
from meshcron.errors import InvalidRequest
from meshcron.formats.protocol import PROTOCOL
from meshcron.service.crontab_lines import command_without_passwords
from meshcron.service.job_metadata import is_managed
from meshcron.service.schema import forms
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.service import Service
from meshcron.text.cron.crontab import Line
from meshcron.text.cron.taken_lines import entries

OTHERS_MAX = 100
"""How many lines without a job a link remembers. The rest count as new."""

_NOT_FROM_LINE = frozenset({"name", "metadata", "tags", "disabled", "standalone", "timezone", "umask"})


class LineLinks:
    """The links between one crontab and its jobs."""

    def __init__(self, service: Service, text: str, place: Link, *, is_take_over: bool) -> None:
        """`place` is a link without a line. While the cluster has an older agent, no job gets a link."""
        self._service = service
        self._place = place
        self.entries = entries(text)
        protocols = (member.protocol for member in service.cluster.member_views())
        self._is_supported = usable_protocol(service.cluster.agent_view().protocol, protocols) >= PROTOCOL
        self._is_linked = self._is_supported and bool(place.user or place.file)
        self._is_take_over = is_take_over
        self.is_followed = False
        """Whether the agent of the machine reads this very crontab. One in a container, for example, does not."""
        self._others: tuple[str, ...] = ()

    async def compare_with_machine(self) -> str:
        """Set `is_followed`. Returns a remark if cron reads the crontab of a take-over, and the agent will not."""
        place = self._place
        if not (self._is_take_over and (not place.file if place.user else is_system_file(place.file))):
            return ""
        if not self._is_supported:
            return "meshcron will not notice edits of this line. Repeat the take-over when all machines are upgraded"
        active = frozenset(entry.digest for entry in self.entries.values() if not entry.is_taken)
        self.is_followed = await self._service.active_lines(place) == active
        unseen = f"the agent on {place.machine} cannot read this crontab, so repeat the take-over after each edit"
        return "" if self.is_followed else unseen

    def is_in_crontab(self, job: Job) -> bool:
        """Whether a job has taken over a line of this crontab."""
        link, place = link_of(job), self._place
        is_here = link is not None and link.is_on(place.machine, place.node_id)
        return bool(link and link.names and is_here and (link.user, link.file) == (place.user, place.file))

    def leave(self, numbers: Iterable[int]) -> None:
        """Note the lines that no job replaces."""
        self._others = tuple(sorted({self.entries[number].digest for number in numbers})[:OTHERS_MAX])

    def edited(self, job: Job, line: Line, given: JsonObject) -> Job:
        """The job with what has changed in `given`, the body of its line, since a take-over. Raises InvalidRequest."""
        if (
            not (link := link_of(job))
            or not link.names
            or (link.user, link.file) != (self._place.user, self._place.file)
        ):
            return job
        digests = self._fields(link, line, given)
        changed = {key for key in digests | link.fields if digests.get(key) != link.fields.get(key)}
        patch = _patch(given, changed | {key for key in digests if key.startswith("secrets.") and "command" in changed})
        if "env.CRON_TZ" in changed:
            patch["timezone"] = given["timezone"]
        if not patch or (edited := forms.job_patch(patch, job)) == job:
            return job
        if is_managed(job):
            raise InvalidRequest("line", f"was edited, but a job file defines {job.name}", "change it there")
        has_more_secrets = any(f"secrets.{name}" not in link.fields for name in job.secrets or ())
        is_users_edit = link.user and job.run_as_user and patch.keys() - {"schedule", "description"}
        if edited.run_as_user != given.get("run_as_user", "") or job.container or (has_more_secrets and is_users_edit):
            why = f"was edited, but {job.name} now has another user, a container or secrets that the line lacks"
            raise InvalidRequest("line", why, "change the job, or delete it")
        return edited

    def _fields(self, old: Link | None, line: Line, given: JsonObject) -> dict[str, str]:
        """The digests of what the text gives. Of an unchanged line, only the comment can differ, and no secret."""
        own = {f"env.{name}" for name in line.env}
        digests = {key: digest for key, digest in _digests(given).items() if key in own or not key.startswith("env.")}
        if not (old and old.names and self.entries[line.number].matches(old)):
            return digests
        kept = {key: digest for key, digest in old.fields.items() if key != "description"}
        return dict(sorted((kept | {key: digests[key] for key in digests.keys() & {"description"}}).items()))

    def linked(self, job: Job, line: Line, given: JsonObject) -> Job:
        """The job with the link to its line. A take-over ends the pause that the crontab has caused."""
        if not self._is_linked:
            return job
        entry, old = self.entries[line.number], link_of(job)
        link = replace(
            self._place,
            line=entry.digest,
            settings=entry.settings,
            fields=self._fields(old, line, given),
            others=self._others,
        )
        if self._is_take_over:
            is_required = (self.is_followed or bool(old and old.is_required)) and not is_managed(job)
            names = tuple(dict.fromkeys((entry.name or job.name, job.name)))
            link = replace(link, names=names, is_required=is_required)
            if is_paused_by_crontab(job):  # an active line stays with cron until the client enables its job
                job = replace(job, paused_until=0, paused_by="", disabled=job.disabled or not entry.is_taken)
        return with_link(job, link)

    def without_line(self, job: Job) -> Job:
        """The job of a deleted line. It is paused too, so that `enable --all` does not revive it."""
        link = link_of(job)
        job = paused_by_crontab(with_link(job, replace(link, others=self._others)), DELETED) if link else job
        return replace(job, disabled=True)


def difference(job: Job, given: JsonObject, machine: str) -> str:
    """How a job does not do what its line says; "" = it does. `given`: the line's job without passwords."""
    if job.disabled or job.paused_until:
        state, verb = ("disabled", "enable") if job.disabled else ("paused", "resume")
        remedy = (
            "repeat the take-over" if is_paused_by_crontab(job) and not job.disabled else f"meshcron {verb} {job.name}"
        )
        return f"{job.name} is {state}, so nothing runs this line. Try: {remedy}"
    if (job.tags or {}).get(HOST_TAG) != machine:
        return f"{job.name} is no longer bound to {machine}"
    if job.schedule != given["schedule"] or job.command != given["command"]:
        return f"{job.name} was changed in meshcron, and runs: {job.schedule} {command_without_passwords(job)}"
    return ""


def _digests(body: JsonObject) -> dict[str, str]:
    """Each variable and secret has its own key, such as `env.PATH`, so that those set in meshcron stay."""
    values: dict[str, object] = {}
    for key in body.keys() - _NOT_FROM_LINE:
        value = body[key]
        values |= {f"{key}.{name}": part for name, part in value.items()} if isinstance(value, dict) else {key: value}
    return {key: hashlib.sha256(json.dumps(values[key]).encode()).hexdigest()[:8] for key in sorted(values)}


def _patch(body: JsonObject, keys: Iterable[str]) -> JsonObject:
    """The merge patch that sets or resets these keys of `_digests`."""
    patch: JsonObject = {}
    parts: dict[str, JsonObject] = {}
    for key in keys:
        field, _, name = key.partition(".")
        value = body.get(field)
        if name:
            parts.setdefault(field, {})[name] = value.get(name) if isinstance(value, dict) else None
        else:
            patch[field] = value
    return patch | parts
