"""The page of one job: shows its state, its last runs and its next ticks."""

from __future__ import annotations

from typing import ClassVar

from meshcron.api.schema import fields, forms
from meshcron.domain.model import notified_receivers
from meshcron.domain.pauses import of_job
from meshcron.domain.results import FAILURES
from meshcron.errors import InvalidRequest, UnknownJob
from meshcron.service.actions.jobs import (
    acknowledge,
    set_disabled,
)
from meshcron.service.actions.pauses import pause_job
from meshcron.service.actions.runs import allowed_machines, run_job
from meshcron.service.seen import seen_of
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import usual_us
from meshcron.web.page import Page
from meshcron.web.widgets import charts, links, where
from meshcron.web.widgets.job_fields import variables
from meshcron.web.widgets.text import end_of_pause, schedule_words

RUNS_SHOWN = 15
NEXT_SHOWN = 5


class JobPage(Page):
    """`/ui/jobs/{name}`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Jobs"

    async def get(self, name: str) -> None:
        """The job."""
        service, job_cache, times = self.context.service, self.job_cache, self.times()
        facts = self._facts(name)
        runs = job_cache.runs(facts, times.now_us)
        paused = of_job(facts.job)
        usual, members = usual_us(runs), service.members()
        self.show_page(
            "job.html",
            facts.job.name,
            job=facts.job,
            facts=facts,
            words=schedule_words(job_cache.ahead(facts.job, 0).words, facts.job),
            runs=runs,
            shown=RUNS_SHOWN,
            last=next((run for run in runs if run.finished_us or run.status in FAILURES), None),
            usual=usual,
            chart=charts.durations(runs, usual, facts.job.timeout_us, times),
            coming=job_cache.next_ticks(facts, times.now_us, NEXT_SHOWN),
            place=where.found(facts.job, members),
            agents=allowed_machines(service, self.caller, facts.job),
            seen=seen_of(facts),
            told=notified_receivers(facts.job, service.receivers()),
            paused=paused if paused and paused.covers(times.now_us) else None,
            skipped=service.skip_reason(service.job(facts.job.name)),
            waits=service.wait_reasons(facts.job.name),
            lock_holder=service.lock_holder(facts.job.lock),
            waits_for=service.waits_for(service.job(facts.job.name)),
        )

    async def post(self, name: str) -> None:
        """Handles the buttons: run, enable, disable, pause, resume, and mark the failure as seen."""
        form, name = self.form(), self._facts(name).job.name
        match form.get("do"):
            case "run":
                env = forms.run_form({"env": variables(form.get("env", ""))})
                on = (form["on"],) if form.get("on") else ()
                answer = await run_job(self.context.service, self.caller, name, env=env, on=on)
                self.go(links.page_url("runs", answer.run_id, job=name))
            case "enable" | "disable" as action:
                await set_disabled(self.context.service, self.caller, name, disabled=action == "disable", key=self.key)
                self.go(links.job_url(name))
            case "pause" | "resume" as action:
                end_us = end_of_pause(form.get("until", ""), self.times()) if action == "pause" else 0
                await pause_job(self.context.service, self.caller, name, end_us, key=self.key)
                self.go(links.job_url(name))
            case "wait":
                await acknowledge(
                    self.job_cache,
                    self.caller,
                    name,
                    form.get("run_id", ""),
                    self.context.wall_clock_us(),
                    key=self.key,
                )
                self.go(links.HOME)
            case _:
                raise InvalidRequest("do", "is not a button of this page")

    def _facts(self, name: str) -> JobAttributes:
        """The facts of a job. Raises UnknownJob."""
        found = self.context.service.job_attributes(fields.name(name, "name"))
        if found is None:
            raise UnknownJob(name)
        return found
