"""The form that creates or edits a job. While the user types, it shows when and where the job would run."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import ClassVar
from zoneinfo import ZoneInfo

from msgspec import Struct
from msgspec.structs import replace

from meshcron.api.schema import fields, forms
from meshcron.domain.model import Job
from meshcron.errors import (
    Conflict,
    Forbidden,
    InvalidRequest,
    MeshcronError,
    PreconditionFailed,
    Unauthenticated,
    UnknownJob,
)
from meshcron.service.actions.jobs import (
    as_stored,
    save_job,
)
from meshcron.service.actions.runs import run_job
from meshcron.service.cluster_views import ALIVE, MemberView, fitting
from meshcron.service.job_metadata import own_metadata
from meshcron.service.sources import Explained
from meshcron.web.page import Page
from meshcron.web.widgets import form_fields, job_yaml, links, where
from meshcron.web.widgets.form_fields import FormFields
from meshcron.web.widgets.job_fields import (
    NAMES,
    ONLY,
    TIMES_OFF,
    Texts,
    body,
    field_of,
    merged,
    prints,
    shown,
    times_off,
    typed,
    wanted_tags,
)
from meshcron.web.widgets.markup import join, tag
from meshcron.web.widgets.text import Times

NEXT_SHOWN = 5

AGENTS_SHOWN = 30
"""The most agents that the preview lists."""

OTHERWISE = (Forbidden, Unauthenticated, UnknownJob)
"""Errors that the user cannot fix in the form."""

NOTHING: Mapping[str, object] = MappingProxyType({})

BOTH = "Somebody else changed this, too. The stored value is: "


class Stored(Struct, frozen=True):
    """The job that a form starts from: the stored job, or the template for a new job."""

    job: Job
    revision: int = 0


class Draft(Struct, frozen=True):
    """A form as the user filled it in, with checksums of its original values."""

    texts: Texts
    revision: str
    """The revision of the job that the form was filled with; 0 for a new job."""
    began_with: str
    """The checksums (`prints`) of the original texts."""
    keys_began_with: str
    """The checksums of all original keys, including those that only the YAML shows."""
    yaml: str
    yaml_said: str
    """The checksums of the field values in the YAML when it was last shown. They reveal edits to the YAML."""


class JobPreview(Struct, frozen=True):
    """When and where the job would run."""

    explained: Explained | None
    times: Times
    """In the time zone of the job."""
    place: str
    agents: list[tuple[MemberView, bool]]
    """Each agent, and whether the job can run there."""
    more: int


class JobForm(Page):
    """The base class of `NewJob` and `EditJob`."""

    NEEDS: ClassVar = {"GET": "editor", "POST": "editor"}
    HERE = "Jobs"
    _is_saved = False

    def stored(self) -> Stored:
        """The job that the form starts from. Raises UnknownJob."""
        raise NotImplementedError

    def get(self, *_: str) -> None:
        """The form."""
        draft = _draft(self.stored())
        if not self.path_args and not draft.texts["schedule"]:
            draft.texts["timezone"] = self.context.settings.job_timezone
        self._show(draft)

    async def post(self, *_: str) -> None:
        """Stores the job, or only says what it would do. An error comes back in the form (write_error)."""
        form, draft = self.form(), self._sent()
        if form.get("do") == "check":
            self._show(draft)
            return
        stored = self.stored()
        if draft.revision != str(stored.revision):
            raise PreconditionFailed(f"the job is at revision {stored.revision}")
        draft, job = self._yaml_to_form(draft)
        name = fields.name(draft.texts["name"], "name")
        changes = body(draft.texts, job, self._systems())
        job = forms.job_patch(changes, replace(job, name=name))
        service = self.context.service
        await save_job(service, self.caller, job, stored.job, if_revision=stored.revision)
        self._is_saved = True
        if form.get("do") != "run":
            self.go(links.job_url(name))
            return
        try:
            started = await run_job(service, self.caller, name)
        except MeshcronError as error:
            raise Conflict("do", f"the job is saved, but it was not started: {error}") from None
        self.go(links.page_url("runs", started.run_id, job=name))

    def write_error(self, status_code: int, **kwargs: object) -> None:
        """Shows the form again, with the user's input and the error."""
        info = kwargs.get("exc_info")
        error = info[1] if isinstance(info, tuple) else None
        if isinstance(error, Unauthenticated) and self.request.method == "POST":
            self.go(links.page_url("login", next=self.request.uri))  # edit.js brings back what was typed
            return
        if isinstance(error, MeshcronError) and not isinstance(error, OTHERWISE) and self._is_unsaved_form():
            with suppress(MeshcronError):  # the form is not ours, or its job is gone
                self.set_status(self.context.refusal(error, self.request.headers).status)
                self._show_wrong(self._sent(), error)
                return
        super().write_error(status_code, **kwargs)

    def _is_unsaved_form(self) -> bool:
        return self.request.method == "POST" and not self._is_saved

    def _sent(self) -> Draft:
        form = self.form()
        name = {"name": self.path_args[0]} if self.path_args else {}
        rest = {key: form.get(key, "").replace("\r\n", "\n") for key in Draft.__struct_fields__[1:]}
        return Draft(typed(form | name), **rest)

    def _yaml_to_form(self, draft: Draft) -> tuple[Draft, Job]:
        """Copies edits from the YAML to the form. Returns the form and the YAML's job. Raises InvalidRequest."""
        if not draft.yaml.strip():
            return draft, self.stored().job
        job = job_yaml.read(draft.yaml, self.stored().job)
        said = shown(job)
        return replace(draft, texts=merged(said, draft.texts, draft.yaml_said)[0], yaml_said=prints(said)), job

    def _in_step(self, draft: Draft, wrong: dict[str, object]) -> tuple[Draft, Job]:
        """Syncs the form and the YAML both ways. Returns the draft and its job, and notes an error in `wrong`."""
        before = self.stored().job
        try:
            draft, before = self._yaml_to_form(draft)
            job = job_yaml.with_texts(before, draft.texts, self._systems())
        except InvalidRequest as error:
            wrong.setdefault(field_of(error) if field_of(error) in NAMES else "yaml", error)
            return draft, before
        if job.schedule != before.schedule or not before.crontab_days:
            with suppress(InvalidRequest):  # the preview explains a wrong schedule
                job = as_stored(job, self.context.service)
        if job == before and draft.yaml.strip():
            return draft, job  # the YAML stays as somebody typed it
        return replace(draft, yaml=job_yaml.written(job), yaml_said=prints(shown(job))), job

    def _show_wrong(self, draft: Draft, error: MeshcronError) -> None:
        if isinstance(error, PreconditionFailed):
            self._show_other(draft)
        elif isinstance(error, InvalidRequest) and field_of(error) in (*NAMES, "yaml"):
            self._show(draft, {field_of(error): error})
        else:
            said = str(error)
            self._show(draft, {}, f"{said[:1].upper()}{said[1:]}. Nothing that you typed is lost.")

    def _show_other(self, draft: Draft) -> None:
        """Shows the form after another user saved the job first. That version stays until the form is sent again."""
        stored = self.stored()
        try:
            draft, mine = self._yaml_to_form(draft)
        except InvalidRequest:
            self._show(draft)
            return
        if not stored.revision:
            taken = join("There is a job of this name already: ", links.job_link(draft.texts["name"]))
            self._show(draft, {"name": taken})
            return
        now = _draft(stored)
        texts, both = merged(draft.texts, now.texts, draft.began_with)
        said = "Somebody else saved this job while you wrote. That version is stored, and yours is not saved yet. "
        said += "The form combines both versions." + (" Where they conflict, it shows your value." if both else "")
        wrong = {name: BOTH + (now.texts[name] or "nothing") for name in both}
        text, keys = job_yaml.together(mine, stored.job, draft.keys_began_with)
        if others := sorted(keys - both):
            wrong["yaml"] = BOTH + ", ".join(f"{key}: {job_yaml.by_key(stored.job)[key]}" for key in others)
        with suppress(InvalidRequest):  # the two changes do not go together, and the form will say why
            now = replace(now, yaml_said=prints(shown(job_yaml.read(text, stored.job))))
        self._show(replace(now, texts=texts, yaml=text), wrong, said)

    def _show(self, draft: Draft, wrong: Mapping[str, object] = NOTHING, said: str = "") -> None:
        wrong = dict(wrong)
        draft, job = self._in_step(draft, wrong)
        texts = draft.texts
        ahead = self._ahead(texts, job, wrong)
        name = self.path_args[0] if self.path_args else ""
        self.show_page(
            "edit.html",
            f"Edit {name}" if name else "New job",
            name=name,
            draft=draft,
            form=FormFields(texts | {"yaml": draft.yaml}, wrong),
            place=form_fields.place(wrong.get("schedule"), texts["schedule"]),
            places=self._places(texts["on"]),
            said=said,
            ahead=ahead,
            calendars=join("Names of ", tag("a", "calendars", href=links.page_url("calendars")), "."),
        )

    def _ahead(self, texts: Texts, job: Job, wrong: dict[str, object]) -> JobPreview:
        """Builds the preview. Notes errors in the schedule or the tags in `wrong`."""
        explained, place, members = None, "", self.context.service.members()
        fit: list[MemberView] = []
        try:
            explained = self._explained(texts, job)
        except InvalidRequest as error:
            wrong.setdefault(field_of(error), error)
        try:
            tags = fields.tags(wanted_tags(texts, self._systems()), "tags")
            fit, place = fitting(tags, members), where.found(Job(name="", schedule="", tags=tags), members)
        except InvalidRequest as error:
            wrong.setdefault("tags", error)
        alive = [(one, one in fit) for one in members if one.status == ALIVE]
        alive.sort(key=lambda pair: not pair[1])
        zone = ZoneInfo(explained.timezone) if explained and explained.timezone else None
        times = Times(self.context.wall_clock_us(), zone)
        return JobPreview(explained, times, place, alive[:AGENTS_SHOWN], len(alive) - AGENTS_SHOWN)

    def _explained(self, texts: Texts, job: Job) -> Explained | None:
        """What the schedule means, None where there is none. Raises InvalidRequest."""
        if not texts["schedule"]:
            return None
        zone, schedule = fields.timezone(texts["timezone"], "timezone"), fields.line()(texts["schedule"], "schedule")
        days = job.crontab_days or schedule != job.schedule  # the same rule as in job_fields.body
        service = self.context.service
        explained = service.explain(schedule, zone, texts["name"], NEXT_SHOWN, crontab_days=days)
        if not any(texts[key] for key in TIMES_OFF):
            return explained
        plain = replace(job, name=texts["name"], schedule=schedule, timezone=zone, crontab_days=days)
        made = forms.with_fields(plain, {key: value for key, value in times_off(texts).items() if value})
        return replace(explained, next_wall_us=service.coming_of(made, NEXT_SHOWN))

    def _places(self, chosen: str) -> dict[str, str]:
        """The form's choices for where a job runs: value -> label."""
        names = {member.name for member in self.context.service.members()}
        if chosen.startswith(ONLY):
            names.add(chosen.removeprefix(ONLY))
        return {"all": "every agent", "one": "one agent"} | {f"{ONLY}{name}": f"agent {name}" for name in sorted(names)}

    def _systems(self) -> list[str]:
        members = self.context.service.members()
        return [member.facts[where.SYSTEM] for member in members if where.SYSTEM in member.facts]


def _draft(stored: Stored) -> Draft:
    """The form with its initial values."""
    texts = shown(stored.job)
    keys = prints(job_yaml.by_key(stored.job))
    return Draft(texts, str(stored.revision), prints(texts), keys, job_yaml.written(stored.job), prints(texts))


class NewJob(JobForm):
    """`/ui/new`; with `?from=NAME` a copy of a job."""

    def stored(self) -> Stored:
        """A blank job, or the one to copy."""
        copied = self.query.text("from")
        if copied:
            job = self.context.service.job(copied).job
            metadata = own_metadata(job) or None  # no file made the copy, so `apply --prune` must leave it alone
            return Stored(replace(job, name="", metadata=metadata, paused_until=0, paused_by=""))
        return Stored(Job(name="", schedule=""))


class EditJob(JobForm):
    """`/ui/jobs/{name}/edit`."""

    def stored(self) -> Stored:
        """The stored job."""
        view = self.context.service.job(fields.name(self.path_args[0], "name"))
        return Stored(view.job, view.revision)
