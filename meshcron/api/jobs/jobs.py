"""Handlers that list, show, create, replace, change and delete jobs."""

from __future__ import annotations

from http import HTTPStatus
from typing import ClassVar

from msgspec.structs import replace

from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import (
    check,
    edit,
    etag,
    if_revision,
    managed_by_apply,
    not_modified,
    precondition,
    put,
    show,
    show_answer,
    warnings,
)
from meshcron.api.runs import runs
from meshcron.api.schema import fields, forms
from meshcron.api.schema.bodies import JsonObject
from meshcron.pacing import batches
from meshcron.service.actions.jobs import (
    NO_JOB,
    acknowledge,
    delete_job,
)
from meshcron.service.timeline import usual_us

RECENT_MAX = 100


class JobsHandler(Handler):
    """`/v1/jobs`: GET lists the jobs. POST creates or replaces a job, and so does PATCH, as in Dkron."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "editor", "PATCH": "editor"}

    async def get(self) -> None:
        """The jobs, filtered, sorted and paged."""
        service, lists = self.context.service, self.context.job_lists
        recent = self.query.whole("recent", 1, RECENT_MAX) or 0
        chosen, total = await lists.choose(self.query)
        jobs = (lists.show(view) | self._recent(name, recent) for name in chosen for view in service.jobs([name]))
        await self.show_list(batches(jobs), total)

    def _recent(self, name: str, most: int) -> JsonObject:
        """The extra fields that the job list of the web page shows: the schedule in words, and the last runs."""
        job_cache, now_us = self.context.job_cache, self.context.wall_clock_us()
        facts = self.context.service.job_attributes(name)
        if not most or facts is None:
            return {}
        runs = job_cache.begun(facts, now_us)
        return {
            "words": job_cache.ahead(facts.job, 0).words,
            "usual_ms": usual_us(runs) // 1000,
            "recent": [
                {"run_id": run.run_id, "status": run.status, "duration_ms": run.took_us(now_us) // 1000}
                for run in runs[:most]
            ],
        }

    async def sent(self) -> bool:
        """Flushes the output, then waits for this reader's turn among all readers of job lists."""
        if not await super().sent():
            return False
        await self.context.job_lists.turnstile.wait()
        return True

    async def post(self) -> None:
        """Creates or replaces the job that the body describes."""
        await put(self, self.body(), None)

    async def patch(self) -> None:
        """Works like POST, for Dkron's clients."""
        await put(self, self.body(), None)


class JobHandler(Handler):
    """`/v1/jobs/{name}`. POST runs the job."""

    NEEDS: ClassVar = {"GET": "viewer", "PUT": "editor", "PATCH": "editor", "DELETE": "editor", "POST": "operator"}

    def get(self, name: str) -> None:
        """The job and what the cluster knows of it; 304 where the caller has this revision (`If-None-Match`)."""
        view = self.context.service.job(fields.name(name, "name"))
        check(self.request.headers, view.revision)
        if not_modified(self.request.headers, view.revision):
            self.set_header("ETag", etag(view))
            self.set_status(HTTPStatus.NOT_MODIFIED)
        else:
            show(self, view)

    async def put(self, name: str) -> None:
        """Creates or replaces the job."""
        await put(self, self.body(), fields.name(name, "name"))

    async def patch(self, name: str) -> None:
        """Changes what the body mentions (RFC 7396)."""
        body = self.body()
        answer = await edit(self, fields.name(name, "name"), lambda job: forms.job_patch(body, job))
        show_answer(self, answer, warnings=warnings(self.context.service, body, answer.view.job))

    async def delete(self, name: str) -> None:
        """Deletes the job and its history. Answers with the deleted job."""
        stored = self.context.service.find_job(fields.name(name, "name"))
        wanted = if_revision(self.request.headers, stored.revision if stored else NO_JOB)
        show_answer(self, await delete_job(self.context.service, self.caller, name, if_revision=wanted, key=self.key))

    async def post(self, name: str) -> None:
        """Runs the job now."""
        await runs.start(self, name)


class ToggleHandler(Handler):
    """`POST /v1/jobs/{name}/toggle`: disables an enabled job, enables a disabled one."""

    NEEDS: ClassVar = {"POST": "operator"}

    async def post(self, name: str) -> None:
        """Answers with the job as it now is."""
        answer = await edit(self, fields.name(name, "name"), lambda job: replace(job, disabled=not job.disabled))
        show_answer(self, answer, warnings=managed_by_apply(answer.view.job))


class SeenHandler(Handler):
    """`POST /v1/jobs/{name}/seen`: marks the last failure as seen."""

    NEEDS: ClassVar = {"POST": "operator"}

    async def post(self, name: str) -> None:
        """Answers with the job. It needs no attention until it fails again."""
        run_id = fields.line()(self.optional_body().get("run_id") or "", "run_id")
        answer = await acknowledge(
            self.context.job_cache,
            self.caller,
            fields.name(name, "name"),
            run_id,
            self.context.wall_clock_us(),
            precondition=precondition(self.request.headers),
            key=self.key,
        )
        show_answer(self, answer)
