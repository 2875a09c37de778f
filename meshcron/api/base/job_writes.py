"""Stores and edits one job: the conditions `If-Match` and `If-None-Match` (RFC 9110, 13.1), and the answer."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from http import HTTPStatus
from urllib.parse import quote

import msgspec
from msgspec.structs import replace
from tornado.httputil import HTTPHeaders

from meshcron.api.base.handler import Handler
from meshcron.api.schema import forms, http_jobs
from meshcron.api.schema.bodies import JsonObject, printable
from meshcron.domain.commands import JobResponse, JobView, PutJob
from meshcron.domain.model import Job, has_tags, without_counts
from meshcron.domain.results import FAILURES
from meshcron.errors import Conflict, InvalidRequest, PreconditionFailed, UnknownJob
from meshcron.service.cluster_views import MemberView
from meshcron.service.job_metadata import source_of
from meshcron.service.seen import Seen, with_seen
from meshcron.service.service import Service
from meshcron.text import tag_warning
from meshcron.text.times import instant_text

NO_JOB = 0
"""The revision of a job that does not exist; the first revision of a job is 1."""

HINT = 'the ETag that GET answered, with its quotes: "7"'

_TAG = re.compile(r'(W/)?"([\x21\x23-\x7e\x80-\xff]*)"')
_SEPARATOR = re.compile(r"[ \t]*(?:,[ \t]*)*")
_REVISION = re.compile(r"[1-9][0-9]{0,17}", re.ASCII)


def must_exist(headers: HTTPHeaders) -> bool:
    """True for `If-Match: *`: there must be a job, at any revision."""
    return headers.get("If-Match", "").strip() == "*"


def if_revision(headers: HTTPHeaders, stored: int = NO_JOB) -> int | None:
    """The revision that the job must have for a write to happen: None = any, 0 = there must be no job.

    `stored` is the revision that this agent knows. The leader compares again: another write may come in between, and
    a repeated write must get its first answer. Raises PreconditionFailed where the condition can never become true,
    and InvalidRequest.
    """
    only_new = headers.get("If-None-Match", "").strip() == "*"
    if not only_new and not_modified(headers, stored):
        raise PreconditionFailed(f"the job is at revision {stored}, which If-None-Match excludes")
    if "If-Match" not in headers or must_exist(headers):
        return NO_JOB if only_new else None
    wanted = _revisions(headers, "If-Match", weak=False)
    if only_new or not wanted:
        raise PreconditionFailed(
            "no revision of a job fulfils If-Match and If-None-Match; send the ETag that GET answered"
        )
    return stored if stored in wanted else max(wanted)


def check(headers: HTTPHeaders, stored: int) -> None:
    """Raises PreconditionFailed where `If-Match` does not name the revision of an existing job."""
    if "If-Match" in headers and not _named(headers, "If-Match", stored):
        raise PreconditionFailed(f"the job is at revision {stored}, which If-Match does not name")


def not_modified(headers: HTTPHeaders, stored: int) -> bool:
    """True where the caller of a GET already has this revision, by `If-None-Match`."""
    return "If-None-Match" in headers and _named(headers, "If-None-Match", stored)


def _named(headers: HTTPHeaders, header: str, stored: int) -> bool:
    """Whether a header names the stored revision. `*` names every job that exists."""
    if stored == NO_JOB:
        return False
    return headers[header].strip() == "*" or stored in _revisions(headers, header, weak=header == "If-None-Match")


def _revisions(headers: HTTPHeaders, header: str, *, weak: bool) -> set[int]:
    """The revisions in a list of ETags. A tag that was never a job's matches nothing. `weak`: tags with `W/` count,
    too. Raises InvalidRequest for what is not a list of ETags."""
    text = headers[header].strip()
    found: set[int] = set()
    position = 0
    while position < len(text):
        tag = _TAG.match(text, position)
        if tag is None:
            break
        if _REVISION.fullmatch(tag[2]) and (weak or not tag[1]):
            found.add(int(tag[2]))
        separator = _SEPARATOR.match(text, tag.end())
        assert separator is not None  # the pattern also matches ""
        if separator.end() < len(text) and "," not in separator.group():
            break
        position = separator.end()
    if position < len(text) or not text:
        raise InvalidRequest(header, "is not a list of ETags", HINT)
    return found


LEFT = 3
"""Status of a member that is gone for good (serf's number)."""

IMPORT_SOURCES = ("crontab", "dkron")
"""The sources of jobs that were imported once. Any other source is a set of files that is applied repeatedly."""

TAGS_CHARS_MAX = 500
"""The most characters of a list of tags in a warning."""

OPEN_SHOWN_MAX = 50
"""The most executions in `X-Meshcron-Open`, because the size of a header is limited."""


def etag(view: JobView) -> str:
    """The ETag of a job: its revision. Counters change without it."""
    return f'"{view.revision}"'


def show(handler: Handler, view: JobView, status: int = HTTPStatus.OK, warnings: Sequence[str] = ()) -> None:
    """Answers with a job; its revision is its ETag."""
    handler.set_header("ETag", etag(view))
    shown = handler.context.job_lists.show(view)
    handler.show(shown | ({"warnings": warnings} if warnings else {}), status)


def show_answer(
    handler: Handler, answer: JobResponse, status: int = HTTPStatus.OK, warnings: Sequence[str] = ()
) -> None:
    """Answers a write with the job and warnings. Headers say when the edit takes effect and what is still open."""
    if answer.holds_from_wall_us:
        handler.set_header("X-Meshcron-From", instant_text(answer.holds_from_wall_us))
    if answer.open_executions:
        handler.set_header("X-Meshcron-Open", ",".join(map(quote, answer.open_executions[:OPEN_SHOWN_MAX])))
    if answer.run_id:
        handler.set_header("X-Meshcron-Run", answer.run_id)
    show(handler, answer.view, status, warnings)


EDIT_TRIES = 5
"""How often an edit is tried when other edits get in first."""

EDIT_PAUSE_SECONDS = 0.05
"""The pause between two tries, so that this agent can learn of the other edit."""


def toggled(job: Job) -> Job:
    """The job with `disabled` inverted."""
    return msgspec.structs.replace(job, disabled=not job.disabled)


def switched(*, disabled: bool) -> Callable[[Job], Job]:
    """A function that disables or enables a job."""
    return lambda job: msgspec.structs.replace(job, disabled=disabled)


async def let_wait(handler: Handler, name: str, run_id: str = "") -> JobResponse:
    """Marks the last failure of a job as seen. `run_id` is the run that the user looked at. Raises Conflict if there is
    no failure, or a newer one."""
    context = handler.context
    facts = context.service.job_attributes(name)
    if facts is None:
        raise UnknownJob(name)
    now_us = context.wall_clock_us()
    failed = next((run for run in context.job_cache.runs(facts, now_us) if run.status in FAILURES), None)
    if context.job_cache.result(facts) not in FAILURES or failed is None:
        raise Conflict("name", f"the last run of {name!r} did not fail", "nothing has to wait")
    if run_id not in {"", failed.run_id}:
        raise Conflict("run_id", "another run has failed since", f"look at {failed.run_id}")
    seen = Seen(failed.run_id, handler.actor, now_us, facts.last_error_wall_us, facts.last_success_wall_us)
    return await edit(handler, name, lambda job: with_seen(job, seen))


async def put(handler: Handler, body: JsonObject, name: str | None) -> None:
    """Stores the job of a body. Answers 201, even if it replaces a job."""
    stored = current(handler, body.get("name") if name is None else name)
    store = _replace if must_exist(handler.request.headers) else _store
    answer = await store(handler, body, name, stored)
    handler.set_header("Location", f"/v1/jobs/{quote(answer.view.job.name)}")
    paused = [] if stored else paused_cluster(handler.context.service)
    show_answer(handler, answer, HTTPStatus.CREATED, warnings(handler, body, answer.view.job) + paused)


def warnings(handler: Handler, body: JsonObject, job: Job) -> list[str]:
    """Warnings for input that is accepted but is probably a mistake."""
    told = [f"{key} {message}" for key, message in forms.unknown_keys(body).items()]
    told += managed_by_apply(job) if body.keys() - {"paused_until"} else []  # apply keeps a pause
    return told + likely_mistakes(job, handler.context.service.members() if job.tags else ())


def likely_mistakes(job: Job, members: Sequence[MemberView]) -> list[str]:
    """The warnings about a job's definition, however it was written."""
    return forms.without_effect(job) + http_jobs.literal_credentials(job) + (no_agent(job, members) if job.tags else [])


def paused_cluster(service: Service) -> list[str]:
    """A warning for a job that is created while the whole cluster is paused."""
    whole, _ = service.pauses()
    return ['all schedules are paused: its runs are skipped until the pause ends ("meshcron resume")'] if whole else []


def managed_by_apply(job: Job) -> list[str]:
    """A warning for a direct change to a job that `meshcron apply` created."""
    if source_of(job) in {"", *IMPORT_SOURCES}:
        return []
    return [f'"{job.name}" comes from a file: the next "meshcron apply" resets it. Change the file too']


def no_agent(job: Job, members: Sequence[MemberView]) -> list[str]:
    """A warning if no member has the tags of a job. It lists the existing tags."""
    wanted = without_counts(job.tags)
    present = [member for member in members if member.status != LEFT]
    if any(has_tags(wanted, member.tags, member.facts) for member in present):
        return []
    known = sorted({f"{key}={value}" for member in present for key, value in member.tags.items()})
    asked = printable(", ".join(f"{key}={value}" for key, value in wanted.items()), TAGS_CHARS_MAX)
    return [tag_warning.message("the job", asked, printable(", ".join(known), TAGS_CHARS_MAX))]


async def _store(handler: Handler, body: JsonObject, name: str | None, stored: JobView | None) -> JobResponse:
    before = stored.job if stored else None
    command = PutJob(
        job=signed(handler, forms.job_form(body, before, name), before),
        if_revision=if_revision(handler.request.headers, stored.revision if stored else NO_JOB),
        run_on_create="runoncreate" in handler.query,
        actor=handler.actor,
    )
    return await handler.context.service.put_job(command, handler.key)


async def _replace(handler: Handler, body: JsonObject, name: str | None, stored: JobView | None) -> JobResponse:
    """Replaces a job through `edit`, so that a job that is deleted at the same moment is not created again."""
    run_now = "runoncreate" in handler.query
    if stored is not None:
        try:
            return await edit(handler, stored.job.name, lambda job: forms.job_form(body, job, name), run_now=run_now)
        except UnknownJob:
            pass
    raise PreconditionFailed("there is no such job, and If-Match wants one; leave it out to create the job")


async def edit(
    handler: Handler, name: str, change: Callable[[Job], Job], *, run_now: bool = False, one_of_several: bool = False
) -> JobResponse:
    """Applies `change` to a job and stores it. Tries again if another edit gets in first, and raises Conflict after
    EDIT_TRIES tries. `one_of_several`: the request changes other jobs, too."""
    key = f"{handler.key}+{name}" if handler.key and one_of_several else handler.key
    for _ in range(EDIT_TRIES):
        view = handler.context.service.job(name)
        wanted = if_revision(handler.request.headers, view.revision)
        command = PutJob(
            job=signed(handler, change(view.job), view.job),
            if_revision=view.revision if wanted is None else wanted,
            run_on_create=run_now,
            actor=handler.actor,
        )
        try:
            return await handler.context.service.put_job(command, key)
        except PreconditionFailed:
            if wanted is not None or await handler.pause(EDIT_PAUSE_SECONDS):
                raise
    raise Conflict("name", f"the job {name!r} is being changed by somebody else", "try again")


def current(handler: Handler, name: object) -> JobView | None:
    """The job stored under a name, None where there is none."""
    if not isinstance(name, str):
        return None
    try:
        return handler.context.service.job(name)
    except UnknownJob:
        return None


LOCAL = "local "
"""The name of an agent's own token begins with this; the first characters of its node id follow."""


def who(handler: Handler) -> str:
    """The name of the caller's token. Without a token, or with an agent's own token, names the caller's machine."""
    name, _, at = handler.actor.rpartition("@")
    if name == "anybody":
        return f"somebody at {at}"
    if not name.startswith(LOCAL):
        return name
    node_id = name.removeprefix(LOCAL)
    members = handler.context.service.members()
    return next((f"somebody on {one.name}" for one in members if one.node_id.startswith(node_id)), "somebody")


def signed(handler: Handler, job: Job, stored: Job | None) -> Job:
    """Sets `paused_by` in a new definition of a job."""
    if stored and job.paused_until == stored.paused_until:
        return replace(job, paused_by=stored.paused_by)
    return replace(job, paused_by=who(handler) if job.paused_until else "")
