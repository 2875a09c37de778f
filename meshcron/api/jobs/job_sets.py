"""Exports jobs in their shortest form, and applies a set of jobs from files.

The whole set is checked before anything is stored. If one job is invalid, no job is changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta, Struct
from msgspec.structs import replace

from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import likely_mistakes, paused_cluster
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.api.schema import fields, forms, views
from meshcron.api.schema.bodies import JsonObject, kind
from meshcron.api.schema.job_schema import JobInput
from meshcron.api.schema.json_types import Mistake, Name, about
from meshcron.domain.commands import JobView, PutJob
from meshcron.domain.field_types import Duration
from meshcron.domain.job_fields import ALL_FIELDS, keys_of
from meshcron.domain.model import Job, ResourceKind
from meshcron.errors import InvalidRequest, InvalidSchedule, TooLarge
from meshcron.formats.api_constants import MANUALLY
from meshcron.pacing import batches, paced
from meshcron.service.actions.jobs import NO_JOB, as_stored, delete_job, save_job
from meshcron.service.job_metadata import source_of, with_source
from meshcron.service.service import Service
from meshcron.text.durations import typed_format

SET_MAX = 200
"""The most jobs in one request. `meshcron apply` splits larger sets into several requests."""


DERIVED = frozenset({"id", "parent_job", "executor_config", "executor", "paused_by"})
"""Keys of a definition that repeat another key, that the agent sets, or that `compact` handles separately."""

DURATIONS = keys_of(Duration)
"""Keys whose values are written as `2h`, where the API says `2h0m0s`."""

_DEFAULTS = views.definition(Job(name="", schedule=""))


class Change(Struct, frozen=True):
    """How applying a set changes one job."""

    name: str
    action: Literal["create", "change", "same"]
    fields: Mapping[str, Sequence[object]] = {}
    """Key -> the value before and after."""


def compact(job: Job) -> JsonObject:
    """The fields of a job that differ from their defaults."""
    shown = views.definition(job)
    written: JsonObject = {key: value for key, value in shown.items() if key not in DERIVED and value != _DEFAULTS[key]}
    for key in DURATIONS & written.keys():
        written[key] = typed_format(getattr(job, ALL_FIELDS[key].attribute))
    if job.parent_jobs and job.schedule == MANUALLY:
        del written["schedule"]
    if job.executor_config:
        written["executor_config"] = job.executor_config
    if job.executor != _DEFAULTS["executor"]:
        written["executor"] = job.executor
    return {key: _sorted(value) for key, value in written.items()}


def _sorted(value: object) -> object:
    """Sorts maps by key, so that equal maps give equal files."""
    return {key: _sorted(value[key]) for key in sorted(value)} if isinstance(value, dict) else value


def refuse_unknown_keys(body: JsonObject) -> None:
    """Raises InvalidRequest: in a file, an unknown key is a typo."""
    for key, message in forms.unknown_keys(body).items():
        raise InvalidRequest(key, message, "correct or remove it")


def difference(old: Job | None, new: Job) -> Change:
    """What storing `new` changes, by API key."""
    before, after = (compact(old) if old else {}), compact(new)
    keys = [*before, *(key for key in after if key not in before)]
    changed = {key: (before.get(key), after.get(key)) for key in keys if before.get(key) != after.get(key)}
    return Change(new.name, "change" if changed else "same", changed) if old else Change(new.name, "create")


class Wanted(Struct, frozen=True):
    """A job to store. `at` is its index in the set, and `revision` is the revision that it replaces."""

    at: int
    job: Job
    revision: int


class ApplyInput(TypedDict):
    jobs: Annotated[list[JobInput], Meta(max_length=SET_MAX)]
    dry_run: NotRequired[Annotated[bool, about("Store nothing, and list all errors.")]]
    source: NotRequired[Annotated[str, about("A label that is stored with each new job.")]]
    prune: NotRequired[Annotated[list[Name], about("Delete these jobs if they were created from this source.")]]
    known: NotRequired[Annotated[list[Name], about("Parent jobs that a later request will create.")]]


class ChangeJson(TypedDict):
    name: str
    action: Literal["create", "change", "same"]
    fields: Annotated[Mapping[str, Sequence[Any]], about("The old and the new value of each changed key.")]
    warnings: NotRequired[Annotated[list[str], about("Likely mistakes in the job.")]]


class JobMistake(Mistake):
    index: int
    name: str


class AppliedJson(TypedDict):
    changes: list[ChangeJson]
    errors: list[JobMistake]


class ExportHandler(Handler):
    @operation(
        Section.JOB_SETS,
        "viewer",
        "List the jobs without their default values",
        Parameter("name", Annotated[list[Name], about("Only these jobs.")]),
        Parameter("source", Annotated[str, about("Only the jobs that apply created from this source.")]),
    )
    async def get(self) -> Listing[JobInput]:
        source, service = self.query.text("source"), self.context.service
        names = sorted({fields.name(name, "name") for name in self.query.all("name")}) or service.job_names()
        found = paced(map(service.job_attributes, names))
        jobs = [attrs.job async for attrs in found if attrs and (source is None or source_of(attrs.job) == source)]
        return Listing(batches(map(compact, jobs)))


class ApplyHandler(Handler):
    @operation(Section.JOB_SETS, "editor", "Store a set of jobs if all are valid", body=ApplyInput)
    async def post(self) -> AppliedJson:
        body = self.body()
        bodies = _bodies(body.get("jobs"))
        source = fields.line()(body.get("source") or "", "source")
        known = fields.items(body.get("known") or [], "known", fields.name)
        dry_run = fields.flag(body.get("dry_run") or False, "dry_run")
        prune = fields.items(body.get("prune") or [], "prune", fields.name)
        service, names = self.context.service, {name for one in bodies if isinstance(name := one.get("name"), str)}
        jobs = JobSet(service, source, {*known, *names})
        async for at, one in paced(enumerate(bodies)):
            jobs.add(at, one)
        jobs.reject_cycles()
        gone = {view.job.name for view in service.jobs(prune) if source and source_of(view.job) == source} - names
        jobs.reject_orphans(gone)
        if not dry_run:
            jobs.raise_first_error()
            for several in jobs.changed():
                await asyncio.gather(*map(self._store, several))
            await self._prune(gone)
        return {"changes": [_change_json(one, jobs.warnings[one.name]) for one in jobs.changes], "errors": jobs.errors}

    async def _store(self, wanted: Wanted) -> None:
        job = wanted.job
        stored = job if job.paused_by else None  # a pause that the job already had keeps its author
        await save_job(self.context.service, self.caller, job, stored, if_revision=wanted.revision, from_file=True)

    async def _prune(self, left: set[str]) -> None:
        """Deletes jobs, children before their parents."""
        service = self.context.service
        while left:
            dependents = {name: left & set(service.job(name).dependents) for name in left}
            ready = [name for name in left if not dependents[name]] or list(left)
            await asyncio.gather(*(delete_job(service, self.caller, name) for name in ready))
            left -= set(ready)


class JobSet:
    """A set of jobs, each read, checked and compared with the stored one."""

    def __init__(self, service: Service, source: str, names: Collection[object]) -> None:
        """`names`: the jobs that will exist afterwards. Other jobs may name them as parents."""
        self._service = service
        self._source = source
        self._names = names
        self._jobs: dict[str, Wanted] = {}
        self.changes: list[Change] = []
        self.errors: list[JobMistake] = []
        self.warnings: dict[str, list[str]] = {}
        self._members = service.members()

    def add(self, at: int, body: JsonObject) -> None:
        """Validates the job at index `at` of the set, and records its change or its error."""
        view = self._service.find_job(body.get("name"))
        try:
            job = self._checked(body, view)
        except InvalidRequest as error:
            self.errors.append(_job_error(at, body, error))
            return
        change = difference(view.job if view else None, job)
        self.changes.append(change)
        self.warnings[job.name] = likely_mistakes(job, self._members) + ([] if view else paused_cluster(self._service))
        self._jobs[job.name] = Wanted(at, job, view.revision if view else NO_JOB)

    def _checked(self, body: JsonObject, view: JobView | None) -> Job:
        refuse_unknown_keys(body)
        job = forms.job_form(body, view.job if view else None)
        if view and not job.paused_until:  # a deployment must not end somebody's maintenance
            job = replace(job, paused_until=view.job.paused_until, paused_by=view.job.paused_by)
        if job.name in self._jobs:
            raise InvalidRequest("name", f"there are two jobs named {job.name!r}", "rename or remove one")
        self._service.check_job(PutJob(job=job, from_file=True))
        self._check_resources(job)
        if view is None and not self._service.allows_new_jobs():
            raise InvalidRequest("name", "the cluster is paused and does not accept new jobs", "meshcron resume")
        if view and not view.job.crontab_days:
            job = as_stored(job, self._service)
        for parent in job.parent_jobs:
            if parent not in self._names and self._service.find_job(parent) is None:
                raise InvalidRequest("parent_jobs", f"there is no job named {parent!r}", "add it, or correct the name")
        return with_source(job, self._source) if self._source and view is None else job

    def _check_resources(self, job: Job) -> None:
        """Checks that the job's secrets, calendars and receivers exist. The leader checks this too, but only after it
        has stored the earlier jobs of the set."""
        named: tuple[tuple[str, ResourceKind, Iterable[str], str], ...] = (
            ("secrets", "secret", job.secrets or (), "meshcron secret set {}"),
            ("skip", "calendar", job.skip, "meshcron calendar set {} FILE"),
            ("notify.to", "receiver", (job.notify and job.notify.to) or (), "meshcron notify add {} ADDRESS"),
        )
        for field, what, names, hint in named:
            if names and (missing := sorted(set(names) - {one.name for one in self._service.resources(what)})):
                raise InvalidRequest(field, f"there is no {what} named {missing[0]!r}", hint.format(missing[0]))

    def reject_cycles(self) -> None:
        """Notes an error for each job in a dependency cycle."""
        for name, wanted in self._jobs.items():
            if name in self._ancestors(name):
                why = "the job would depend on itself through other jobs"
                error = InvalidRequest("parent_jobs", why, "remove one dependency of the cycle")
                self.errors.append(_job_error(wanted.at, {"name": name}, error))

    def _ancestors(self, name: str) -> set[str]:
        above, found = list(self._parents(name)), set[str]()
        while above:
            if (parent := above.pop()) not in found:
                found.add(parent)
                above.extend(self._parents(parent))
        return found

    def reject_orphans(self, gone: set[str]) -> None:
        """Raises InvalidRequest if a remaining job depends on one that is to be deleted."""
        children = {child for name in gone for child in self._service.job(name).dependents}
        for child in sorted((children | self._jobs.keys()) - gone):
            if lost := gone.intersection(self._parents(child)):
                raise InvalidRequest("prune", f"{child!r} runs after {min(lost)!r}", "change or delete that job first")

    def raise_first_error(self) -> None:
        """Raise InvalidRequest for the first error."""
        for error in self.errors:
            field = f"jobs.{error['index']}.{error['field']}"
            raise InvalidRequest(field, error["message"], f"{error['hint']}; no job was changed".lstrip("; "))

    def _parents(self, name: str) -> tuple[str, ...]:
        if name in self._jobs:
            return self._jobs[name].job.parent_jobs
        view = None if name in self._names else self._service.find_job(name)  # another request brings its new parents
        return view.job.parent_jobs if view else ()

    def changed(self) -> list[list[Wanted]]:
        """The jobs to store, in groups. The parents of a job are in earlier groups."""
        left = {one.name: self._jobs[one.name] for one in self.changes if one.action != "same"}
        above = {name: self._ancestors(name) for name in left}
        groups: list[list[Wanted]] = []
        while left:
            ready = [one for name, one in left.items() if above[name].isdisjoint(left)]
            assert ready, "cycles were rejected earlier"
            groups.append(ready)
            for one in ready:
                del left[one.job.name]
        return groups


def _change_json(change: Change, warnings: list[str]) -> ChangeJson:
    result: ChangeJson = {"name": change.name, "action": change.action, "fields": change.fields}
    if warnings:
        result["warnings"] = warnings
    return result


def _bodies(value: object) -> list[JsonObject]:
    if not isinstance(value, list):
        raise InvalidRequest("jobs", f"must be an array, not {kind(value)}", "[{...}, ...]")
    if len(value) > SET_MAX:
        raise TooLarge("jobs", f"has more than {SET_MAX} jobs", f"send at most {SET_MAX} at once")
    for at, item in enumerate(value):
        if not isinstance(item, dict):
            raise InvalidRequest(f"jobs.{at}", f"must be an object, not {kind(item)}", "{...}")
    return value


def _job_error(at: int, body: JsonObject, error: InvalidRequest) -> JobMistake:
    name = body.get("name")
    mistake: JobMistake = {
        "index": at,
        "name": name if isinstance(name, str) else "",
        "field": error.field,
        "message": error.why,
        "hint": error.hint,
    }
    if isinstance(error, InvalidSchedule) and error.column:
        mistake["column"] = error.column
    return mistake
