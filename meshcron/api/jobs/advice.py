"""The handler for the advice on stored jobs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import PAGE, Parameter
from meshcron.containment import attempt
from meshcron.domain.model import Job
from meshcron.pacing import paced
from meshcron.service.advice.remedies import Advice, Level, Style
from meshcron.service.advice.review import Review
from meshcron.service.advice.writes import not_checked
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Name, about


class AdviceJson(TypedDict):
    job: str
    field: Annotated[str, about("The key of the job that it concerns, or empty.")]
    level: Annotated[Level, about("A hint may also apply to a correct job. With a problem, every run fails.")]
    text: str
    remedy: str


def advice_json(job: Job, advice: Advice, style: Style) -> AdviceJson:
    """One piece of advice, with its remedy in the given style."""
    remedy = advice.remedy_text(job.name, style)
    return {"job": job.name, "field": advice.field, "level": advice.level, "text": advice.text, "remedy": remedy}


class AdviceHandler(Handler):
    @operation(Section.JOBS, "viewer", "List likely mistakes in the enabled jobs", *PAGE)
    async def get(self) -> Listing[AdviceJson]:
        return await _listed(self, _enabled(self), Review(self.context.service, hints=False).of_stored)


class ContainerAdviceHandler(Handler):
    @operation(
        Section.JOBS,
        "editor",
        "Check the containers of the enabled jobs",
        Parameter("job", Annotated[Name, about("Only this job, even if it is disabled.")]),
        *PAGE,
    )
    async def get(self) -> Listing[AdviceJson]:
        service, name = self.context.service, self.query.text("job")
        jobs = _enabled(self) if name is None else [service.job(fields.name(name, "job")).job]
        review = Review(service, hints=False)
        await review.list_containers(jobs)
        return await _listed(self, jobs, partial(review.of_container, trusts_offline=name is None))


async def _listed(handler: Handler, jobs: Sequence[Job], advise: Callable[[Job], list[Advice]]) -> Listing[AdviceJson]:

    def rows_of(job: Job) -> list[AdviceJson]:
        return [advice_json(job, advice, "command") for advice in advise(job)]

    rows: list[AdviceJson] = []
    async for job in paced(jobs):
        rows += attempt(handler.job_errors, job.name, rows_of, job) or ()
        if cause := handler.job_errors.get(job.name):
            rows.append({"job": job.name, "field": "", "level": "warning", "text": not_checked(cause), "remedy": ""})
    return handler.table(rows)


def _enabled(handler: Handler) -> list[Job]:
    return [attrs.job for attrs in handler.context.service.all_job_attributes() if not attrs.job.disabled]
