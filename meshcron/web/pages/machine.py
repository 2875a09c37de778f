"""The page of one machine: its state, tags, jobs and recent runs."""

from __future__ import annotations

import shlex
from typing import ClassVar, NamedTuple

from meshcron.domain.model import Job, has_tags, without_counts
from meshcron.errors import Conflict, InvalidRequest, NotFound
from meshcron.pacing import paced
from meshcron.service.actions.pauses import pause_schedules, resume_schedules
from meshcron.service.cluster_views import MemberView
from meshcron.service.health.holds import NOTED
from meshcron.service.health.status import JobStatus, Statuses
from meshcron.service.schema import fields
from meshcron.service.sources import JobAttributes
from meshcron.service.standalone import MachineNotes, Note
from meshcron.service.timeline import RunSummary, run_of
from meshcron.web.page import Page, unknown_action
from meshcron.web.pages.history import Filter, RunSearch
from meshcron.web.pages.machines import host_tag, machine_states, pauses_of
from meshcron.web.widgets import links, where
from meshcron.web.widgets.form_fields import FormFields
from meshcron.web.widgets.text import end_of_pause, schedule_words

JOBS_SHOWN = 100
RUNS_SHOWN = 15


class MachineJob(NamedTuple):
    """A job that matches the machine."""

    job: Job
    status: JobStatus
    schedule: str
    selector: str
    last: RunSummary | None
    """The part of its latest run that was on this machine."""
    note: Note | None
    """Why that run does not describe a standalone job on this machine."""


class MachinePage(Page):
    """`/ui/machines/{name}`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Machines"

    async def get(self, name: str) -> None:
        await self._show(name, FormFields({"tags": ""}, {}))

    async def _show(self, name: str, form: FormFields) -> None:
        service, now_us, member = self.context.service, self.context.wall_clock_us(), self._member(name)
        attributes = host_tag(member) | member.facts
        matching = [
            job_attributes
            async for job_attributes in paced(self.job_cache.jobs())
            if not job_attributes.job.is_monitor
            and has_tags(without_counts(job_attributes.job.tags), member.tags, attributes)
        ]
        notes, statuses = MachineNotes(service), self.job_cache.statuses(now_us)
        search = RunSearch(service, self.job_cache, Filter(machine=name, until_us=now_us), now_us, self.job_errors)
        self.show_page(
            "machine.html",
            name,
            where=where,
            member=member,
            form=form,
            own_tag=_own_tag(member),
            is_waking=bool(self.query.text("waking")),
            pauses=[*filter(None, service.pauses()[:1]), *pauses_of(service, member, now_us)],
            jobs=[
                self._job(job_attributes, name, statuses, notes, now_us)
                async for job_attributes in paced(matching[:JOBS_SHOWN])
            ],
            offline_ids=service.offline(),
            job_count=len(matching),
            listed=await search.page(RUNS_SHOWN),
            **machine_states(service, now_us),
        )

    async def post(self, name: str) -> None:
        """Wakes, pauses or resumes the machine, changes its tags, or removes it after confirmation."""
        service, form, member = self.context.service, self.form(), self._member(name)
        match form.get("do"):
            case "wake":
                await self.context.members.wake(self.caller, name)
                self.go(f"{links.machine_url(name)}?waking=1")
            case "pause":
                end_us = end_of_pause(form["until"], self.times()) if form.get("until") else 0
                await pause_schedules(service, self.caller, end_us, tag=_own_tag(member), allow_new_jobs=False)
                self.go(links.machine_url(name))
            case "resume":
                await resume_schedules(service, self.caller, tag=_own_tag(member))
                self.go(links.machine_url(name))
            case "tag":
                self.check_role("admin")
                await self._set_tags(name, form.get("tags", ""))
            case "untag":
                self.check_role("admin")
                await self.context.members.assign_tags(
                    self.caller, name, fields.tag_changes({form.get("key", ""): None})
                )
                self.go(links.machine_url(name))
            case "ask-remove":
                self.check_role("admin")
                holders = service.catalog.holders
                effect = (
                    "It gets no new runs and leaves the cluster permanently. If it is a voter, another machine takes "
                    "its place. To join again, it needs an empty data directory."
                )
                if any(member.name == holder.name for uid in holders.by_job for holder in holders.of(uid)):
                    effect += " While it is cut off, it keeps running its standalone jobs: stop its agent."
                self.confirm(f"Remove {name}?", effect, "Remove", links.machine_url(name), {"do": "remove"})
            case "remove":
                self.check_role("admin")
                await self.context.members.remove(self.caller, name)
                self.go(links.page_url("machines"))
            case _:
                raise unknown_action()

    async def _set_tags(self, name: str, typed: str) -> None:
        """After an error, the form keeps its text."""
        try:
            await self.context.members.assign_tags(self.caller, name, _tag_changes(typed))
        except (InvalidRequest, Conflict) as error:
            self.set_status(self.context.refusal(error, self.request.headers).status)
            await self._show(name, FormFields({"tags": typed}, {"tags": error}))
        else:
            self.go(links.machine_url(name))

    def _member(self, name: str) -> MemberView:
        found = next((member for member in self.context.service.cluster.member_views() if member.name == name), None)
        if found is None:
            raise NotFound("machine", name)
        return found

    def _job(
        self, attributes: JobAttributes, machine: str, statuses: Statuses, notes: MachineNotes, now_us: int
    ) -> MachineJob:
        job, job_cache = attributes.job, self.job_cache
        with self.contained(job.name):
            filters = {"uid": attributes.uid, "agent": machine, "until_wall_us": now_us, "live": True}
            newest = self.context.service.history(filters=filters, limit=1)
            last = (
                job_cache.resolved(run_of(job_cache.whole_run(newest, machine), now_us), job.name) if newest else None
            )
            note = next(
                (note for note in notes.of(attributes.uid) if note.machine == machine and note.kind in NOTED), None
            )
            schedule = schedule_words(job_cache.ahead(job, 0).words, job)
            return MachineJob(job, statuses.compute(attributes), schedule, where.wanted(job), last, note)
        statuses.errors |= self.job_errors
        return MachineJob(job, statuses.of(attributes), job.schedule, where.wanted(job), None, None)


def _tag_changes(typed: str) -> dict[str, str | None]:
    """Parses `role=web room='first floor'`, like the arguments of `meshcron tag`. Raises InvalidRequest."""
    try:
        pairs = shlex.split(typed)
    except ValueError:
        raise InvalidRequest(
            "tags", "a quote or backslash is incomplete", 'write the tag as in room="first floor"'
        ) from None
    if not pairs:
        raise InvalidRequest("tags", "enter at least one tag", "use the form role=web")
    return fields.tag_assignments(pairs)


def _own_tag(member: MemberView) -> str:
    """The tag of a pause of only this machine, as `meshcron pause --agent` sends it."""
    return "=".join(*host_tag(member).items())
