"""The page of one machine: its state, tags, jobs and recent runs."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from http import HTTPStatus
from typing import ClassVar, NamedTuple

from msgspec import MsgspecError, json

from meshcron.containment import attempt
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.model import Job
from meshcron.domain.reasons import shortlist
from meshcron.domain.removals import Machine, depends_on
from meshcron.errors import Conflict, InvalidRequest, NotFound
from meshcron.pacing import paced
from meshcron.service.actions.pauses import pause_schedules, resume_schedules
from meshcron.service.cluster_views import ALIVE, FAILED, MemberView
from meshcron.service.health.holds import NOTED
from meshcron.service.health.status import JobStatus, Statuses
from meshcron.service.schema import fields
from meshcron.service.sources import JobAttributes
from meshcron.service.standalone import MachineNotes, Note
from meshcron.service.timeline import RunSummary, run_of
from meshcron.web import pause_form
from meshcron.web.page import Form, Page, unknown_action
from meshcron.web.pages.history import Filter, RunSearch
from meshcron.web.pages.machines import host_tag, machine_states, pauses_of
from meshcron.web.widgets import links, where
from meshcron.web.widgets.form_fields import FormFields
from meshcron.web.widgets.text import schedule_words

JOBS_SHOWN = 100
RUNS_SHOWN = 15
DEPENDENT_JOBS_SHOWN = 20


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
        machine = _machine(member)
        matching = [
            job_attributes
            async for job_attributes in paced(self.job_cache.jobs())
            if not job_attributes.job.is_monitor and machine.matches(job_attributes.job.tags)
        ]
        notes, statuses = MachineNotes(service), self.job_cache.statuses(now_us)
        search = RunSearch(service, self.job_cache, Filter(machine=name, until_us=now_us), now_us, self.job_errors)
        self.show_page(
            "machine.html",
            name,
            where=where,
            member=member,
            form=form,
            shown_tags=json.encode(member.assigned_tags).decode(),
            own_tag=_own_tag(member),
            is_waking=bool(self.query.text("waking")),
            pauses=[*filter(None, service.pauses()[:1]), *pauses_of(service, member, now_us)],
            jobs=[
                row
                async for listed in paced(matching[:JOBS_SHOWN])
                if (row := attempt(self.job_errors, listed.job.name, self._job, listed, name, statuses, notes, now_us))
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
                await self._pause(member)
            case "resume":
                await resume_schedules(service, self.caller, tag=_own_tag(member))
                self.go(links.machine_url(name))
            case "tag" | "untag":
                self.check_role("admin")
                await self._change_tags(member, form)
            case "ask-remove":
                self.check_role("admin")
                await self._ask_remove(member)
            case "remove":
                self.check_role("admin")
                await self.context.members.remove(self.caller, name)
                self.go(links.page_url("machines"))
            case _:
                raise unknown_action()

    async def _pause(self, member: MemberView) -> None:
        """The page offers Pause only without a pause, so an existing one is news to the user, and must stay."""
        service, tag, url = self.context.service, _own_tag(member), links.machine_url(member.name)
        if (end_us := pause_form.submitted_end(self, member.name, url)) is None:
            return
        until_us, pauses = 0 if end_us == INDEFINITE_US else end_us, pauses_of(service, member, self.times().now_us)
        if any(pause.tag == tag and pause.until_wall_us != until_us for pause in pauses):
            why = f"{member.name} was paused in the meantime, with another end"
            self.set_status(HTTPStatus.CONFLICT)
            pause_form.ask_end(self, member.name, url, error=InvalidRequest("until", why, "go back to see that pause"))
            return
        await pause_schedules(service, self.caller, until_us, tag=tag, allow_new_jobs=False)
        self.go(url)

    async def _ask_remove(self, member: MemberView) -> None:
        name, holders = member.name, self.context.service.catalog.holders
        effect = (
            "It gets no new runs and leaves the cluster permanently. If it is a voter, another machine takes "
            "its place. To join again, it needs an empty data directory."
        )
        if any(name == holder.name for uid in holders.by_job for holder in holders.of(uid)):
            effect += " While it is cut off, it keeps running its standalone jobs: stop its agent."
        jobs = shortlist(await self._dependent_jobs(member), DEPENDENT_JOBS_SHOWN)
        warning = jobs and f"These jobs cannot run without {name}: {jobs}. Change or delete them."
        self.confirm(f"Remove {name}?", effect, "Remove", links.machine_url(name), {"do": "remove"}, warning)

    async def _dependent_jobs(self, member: MemberView) -> list[str]:
        """The names of the enabled jobs that cannot run without a machine."""
        members, leaving = self.context.service.cluster.member_views(), _machine(member)
        staying = [
            _machine(other) for other in members if other.name != member.name and other.status in {ALIVE, FAILED}
        ]
        jobs = (attributes.job for attributes in self.job_cache.jobs())
        return [
            job.name
            async for job in paced(jobs)
            if not job.disabled and depends_on(job.tags, job.needs, leaving, staying)
        ]

    async def _change_tags(self, member: MemberView, form: Form) -> None:
        """Sets the typed tags, or removes one. After an error, the form keeps its text."""
        name, typed = member.name, form.get("tags", "")
        try:
            changes = _tag_changes(typed) if form["do"] == "tag" else fields.tag_changes({form.get("key", ""): None})
            _check_unchanged(changes, _shown_tags(form), member.assigned_tags)
            await self.context.members.assign_tags(self.caller, name, changes)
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
        filters = {"uid": attributes.uid, "agent": machine, "until_wall_us": now_us, "live": True}
        newest = self.context.service.history(filters=filters, limit=1)
        last = job_cache.resolved(run_of(job_cache.whole_run(newest, machine), now_us), job.name) if newest else None
        note = next((note for note in notes.of(attributes.uid) if note.machine == machine and note.kind in NOTED), None)
        schedule = schedule_words(job_cache.words(job), job)
        return MachineJob(job, statuses.compute(attributes), schedule, where.wanted(job), last, note)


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


def _shown_tags(form: Form) -> dict[str, str]:
    """The assigned tags that the user saw when submitting a form. Raises InvalidRequest."""
    try:
        return json.decode(form.get("shown", "{}"), type=dict[str, str])
    except MsgspecError:
        raise InvalidRequest("tags", "the form is damaged", "submit it again") from None


def _check_unchanged(changes: Mapping[str, str | None], shown: Mapping[str, str], assigned: Mapping[str, str]) -> None:
    """Raises Conflict if a change would undo one that the user has not seen."""
    for key, wanted in changes.items():
        if (value := assigned.get(key)) not in {shown.get(key), wanted}:
            change = f"removed the tag {key}" if value is None else f"set {key}={value}"
            raise Conflict("tags", f"another user has {change} in the meantime", "repeat your change to override that")


def _machine(member: MemberView) -> Machine:
    return Machine(member.name, member.tags, member.facts)


def _own_tag(member: MemberView) -> str:
    """The tag of a pause of only this machine, as `meshcron pause --agent` sends it."""
    return "=".join(*host_tag(member).items())
