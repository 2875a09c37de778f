"""Restores jobs as Dkron does, from a file with the response of `GET /v1/jobs`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, TypedDict
from urllib.parse import quote

import msgspec
from msgspec import Meta
from tornado.httputil import HTTPFile, HTTPInputError, parse_multipart_form_data

from meshcron.api.base.handler import Handler
from meshcron.api.base.limits import JOBS, Limit
from meshcron.api.base.operation import JSON, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.domain.reasons import shortlist
from meshcron.errors import InvalidRequest, TooLarge
from meshcron.files import SAVE_AS_UTF_8, saved_text
from meshcron.pacing import paced
from meshcron.service.actions.job_sets import JobSet, restore_jobs
from meshcron.service.advice.one_shots import ALREADY_RUN
from meshcron.service.advice.operators import LITERAL_OPERATOR, has_literal_operator, has_operator
from meshcron.service.schema.bodies import JsonObject, parse_object, printable
from meshcron.service.schema.job_schema import JobInput
from meshcron.service.schema.json_types import about
from meshcron.service.schema.views import encode
from meshcron.text import dkron

JOBS_MAX = 1000
"""The most jobs in one file. The largest allowed body holds about 800 as `GET /v1/jobs` shows them."""

NAMES_SHOWN_MAX = 10
"""The most jobs that the warning names, because the size of a header is limited."""

WARNING = Parameter(
    "X-Meshcron-Warning",
    Annotated[str, about("Names jobs of users, with a shell operator but no shell, or whose only time has run.")],
    "response",
)
"""A header, because clients expect exactly one entry for each job in the body."""

SHORTENED = "without a shell, Dkron ignores an operator such as && or > and the text after it, so that part was removed"

HOW = "save the response of GET /v1/jobs, and send it with curl -F file=@backup.json"
EXPORTS = "for files from meshcron export, use meshcron apply"

JOB_LIMIT = Limit(JOBS, "this route restores every job in the file; remove the others from it")


class BackupJson(TypedDict):
    file: Annotated[str, about("The response of GET /v1/jobs."), Meta(extra_json_schema={"format": "binary"})]


Restored = Annotated[str, about("The text of a JSON array, with success create NAME for each job.")]


class RestoreHandler(Handler):
    @operation(
        Section.JOB_SETS,
        "editor",
        "Restore jobs from a saved list",
        WARNING,
        body={"multipart/form-data": BackupJson, JSON: list[JobInput]},
        limits=[JOB_LIMIT],
    )
    async def post(self) -> Restored:
        """Responds as Dkron does: with a JSON string that holds a JSON array."""
        file, form = _parts(self.request.body)
        self.refuse_ignored(self.OPERATIONS["POST"], form)
        jobs, shortened = await self._checked(_items(file))
        service = self.context.service
        await restore_jobs(service, self.caller, jobs)
        warnings = [f"{shortlist(shortened, NAMES_SHOWN_MAX)}: {SHORTENED}"] if shortened else []
        for applies, text in (has_literal_operator, LITERAL_OPERATOR), (service.schedules.has_already_run, ALREADY_RUN):
            if names := [quote(change.name) async for change in paced(jobs.changes) if applies(jobs.job(change.name))]:
                warnings.append(f"{shortlist(names, NAMES_SHOWN_MAX)}: {text}")
        if jobs.skipped:
            warnings.append(f"{shortlist([*map(quote, jobs.skipped)], NAMES_SHOWN_MAX)}: skipped the jobs of users")
        if warnings:
            self.set_header(WARNING.name, "; ".join(warnings))
        return encode([f"success create {change.name}" for change in jobs.changes]).decode()

    async def _checked(self, items: Sequence[msgspec.Raw]) -> tuple[JobSet, list[str]]:
        """The valid jobs, and the quoted names of those whose command was shortened. Raises InvalidRequest."""
        bodies, shortened = list[JsonObject](), list[JsonObject]()
        async for at, item in paced(enumerate(items)):
            body = _body(at, item)
            bodies.append(_without_ignored_text(body))
            if bodies[-1] is not body:
                shortened.append(body)
        service, names = self.context.service, {str(body.get("name")) for body in bodies}
        jobs = JobSet(service, "", names, is_restore=True)
        async for at, body in paced(enumerate(bodies)):
            jobs.add(at, body)
        jobs.reject_cycles()
        await jobs.reject_revivals()
        renamed = (attrs.job.name for attrs in service.all_job_attributes() if attrs.job.schedule_seed)
        jobs.reject_twins(name for name in renamed if name not in names)  # a list may be one of several
        for error in jobs.errors:
            raise _invalid(error["index"], error["name"], error["field"], error["message"], error["hint"])
        return jobs, [quote(str(body["name"])) for body in shortened]


def _parts(body: bytes) -> tuple[bytes, JsonObject]:
    """The part `file` of a form, and its text fields. A body that is not a form is the file.

    The boundary comes from the first line, because agents forward a request without its `Content-Type`.
    """
    body = body.removeprefix(b"\r\n")
    if not body.startswith(b"--"):
        return body, {}
    texts: dict[str, list[bytes]] = {}
    files: dict[str, list[HTTPFile]] = {}
    try:
        parse_multipart_form_data(body[2:].partition(b"\r\n")[0], body, texts, files)
    except HTTPInputError, ValueError:
        raise InvalidRequest("body", "is not a complete multipart form", HOW) from None
    found = [file.body for file in files.get("file", ())] + texts.get("file", [])
    if len(found) != 1:
        raise InvalidRequest("file", "is given more than once" if found else "is missing", HOW)
    return found[0], {name: values[-1].decode(errors="replace") for name, values in texts.items()}


def _items(file: bytes) -> list[msgspec.Raw]:
    """The jobs of a file, each still as text: the limits of `parse_object` suit one job, not all together."""
    try:
        items = msgspec.json.decode(saved_text(file), type=list[msgspec.Raw])
    except (msgspec.DecodeError, RecursionError) as error:
        raise InvalidRequest("file", f"is not a JSON array of jobs: {error}", f"{HOW}; {EXPORTS}") from None
    except ValueError as error:
        raise InvalidRequest("file", str(error), SAVE_AS_UTF_8) from None
    if len(items) > JOBS_MAX:
        raise TooLarge("file", f"has more than {JOBS_MAX} jobs", "split the file, or use meshcron apply")
    return items


def _body(at: int, item: msgspec.Raw) -> JsonObject:
    """One job of the file, converted from Dkron's format if needed."""
    try:
        return dkron.converted(parse_object(bytes(item)))
    except InvalidRequest as error:
        raise _invalid(at, "", error.field, error.why, error.hint) from None


def _without_ignored_text(body: JsonObject) -> JsonObject:
    """A job of Dkron with only the part of its command that Dkron ran. Any other job is returned itself.

    Without a shell, `rm old && ls keep` would delete `keep`. A job of meshcron has `command`, and stays as it was.
    """
    config = body.get("executor_config")
    command = config.get("command") if isinstance(config, dict) and not body.get("command") else None
    return dkron.with_dkrons_arguments(body)[0] if isinstance(command, str) and has_operator(command) else body


def _invalid(at: int, name: str, field: str, why: str, hint: str) -> InvalidRequest:
    job = f" (job {printable(name)})" if name else ""
    return InvalidRequest(f"file.{at}.{field}", why + job, f"{hint}; no job was changed".lstrip("; "))
