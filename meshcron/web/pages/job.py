"""The page of one job: its definition, its dependencies, and its past and upcoming runs. Also renames a job."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from meshcron.containment import Contained
from meshcron.domain.acknowledgment import mark_of
from meshcron.domain.commands import JobView
from meshcron.domain.pauses import of_job
from meshcron.domain.reasons import reworded, waiting_text
from meshcron.domain.results import FAILURES
from meshcron.domain.subscriptions import subscriptions_of
from meshcron.errors import Conflict, Forbidden, InvalidRequest, UnknownJob
from meshcron.formats.api_constants import ENABLE_PINGS, ping_example
from meshcron.service.actions.deletion import check_deletion
from meshcron.service.actions.jobs import acknowledge, delete_job, rename_job, set_disabled
from meshcron.service.actions.monitors import replace_ping_url
from meshcron.service.actions.pauses import pause_job
from meshcron.service.actions.runs import allowed_machines, check_run, run_job
from meshcron.service.health.holds import awaited_machines
from meshcron.service.health.status import Statuses
from meshcron.service.job_metadata import is_managed
from meshcron.service.reads.chains import chain_of
from meshcron.service.reads.day import last_end_us
from meshcron.service.schema import fields, forms
from meshcron.service.sources import JobAttributes
from meshcron.service.standalone import MachineNotes
from meshcron.service.timeline import usual_us
from meshcron.web import confirmations, job_status, pause_form, saved_advice
from meshcron.web.page import Form, Page, unknown_action
from meshcron.web.pages.run import machines_to_retry
from meshcron.web.problems import problems_of
from meshcron.web.run_now import asks_first
from meshcron.web.widgets import chain, charts, job_summary, links, where
from meshcron.web.widgets.form_fields import FormFields, message
from meshcron.web.widgets.job_fields import variables
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.text import DELETION, Times, schedule_words

RUNS_SHOWN = 15
NEXT_SHOWN = 5
NOTES_SHOWN = 5


class JobPage(Page):
    """`/ui/jobs/{name}`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Jobs"

    async def get(self, name: str) -> None:
        """Shows the job. If that fails, the page still has the cause and the buttons that repair the job."""
        await self._show_contained(name)

    async def _show_contained(self, name: str, run_errors: Mapping[str, Markup] | None = None) -> None:
        advice = await saved_advice.shown(self, name)
        attributes, statuses = self._attributes(name), self.job_cache.statuses(self.context.wall_clock_us())
        with Contained(attributes.job.name, statuses.errors):
            await self._show(attributes, statuses, advice, run_errors or {})
            return
        self.show_page("job_with_error.html", attributes.job.name, job=attributes.job, status=statuses.of(attributes))

    async def _show(
        self,
        attributes: JobAttributes,
        statuses: Statuses,
        advice: list[tuple[str, str, str]],
        run_errors: Mapping[str, Markup],
    ) -> None:
        """With `run_errors`, by field, the form "Run with" is open and has the input of this request."""
        service, job_cache, times = self.context.service, self.job_cache, self.times()
        job, view = attributes.job, service.job(attributes.job.name)
        runs = job_cache.runs(attributes, times.now_us)
        unbroken = [run for run in runs if not (run.is_isolated or run.until_us or run.is_backfill)]
        paused, usual, status = of_job(job), usual_us(runs), statuses.compute(attributes)
        problems = await problems_of(service, attributes, status, times.now_us)
        failed = problems.failure and problems.failure.run
        has_leader = bool(service.cluster.agent_view().leader)
        self.show_page(
            "job.html",
            job.name,
            job=job,
            advice=advice,
            toggle_warnings=saved_advice.toggle_warnings(self),
            words=schedule_words(job_cache.words(job), job),
            runs=runs,
            shown=RUNS_SHOWN,
            offline_ids=service.offline(),
            status=status,
            problems=problems,
            has_run=bool(attributes.success_count or attributes.error_count or status.problems),
            can_retry=failed and machines_to_retry(failed) and not service.run_goes_on(failed.run_id),
            usual=usual,
            chart=charts.durations(unbroken, usual, job.timeout_us, times),
            usage_charts=charts.usage(unbroken, times),
            counted=[run for run in unbroken if run.status not in {"waiting", "armed"}],
            has_older_failures=any(run.is_isolated and run.status in FAILURES for run in runs),
            lacks_run="missing_run" in self.query,
            chain=await self._graph(view, times),
            children=view.dependents,
            rounds=service.schedules.rounds(job),
            conditions=chain.CONDITIONS,
            upcoming=job_cache.next_ticks(attributes, times.now_us, NEXT_SHOWN),
            place=where.found(job, service.cluster.member_views(), has_leader=has_leader),
            machines=allowed_machines(service, self.caller, job),
            run_with=self.form() if run_errors else {},
            run_errors=run_errors,
            notes=MachineNotes(service).of(view.uid),
            notes_shown=NOTES_SHOWN,
            seen=mark_of(job),
            awaited_machines=awaited_machines,
            where=where,
            job_summary=job_summary,
            reworded=reworded,
            receivers=[notified.to or notified.name for notified in subscriptions_of(service.receivers(), job)],
            paused=paused if paused and paused.covers(times.now_us) else None,
            skipped=reworded(service.skip_reason(view)),
            waits=[waiting_text(reworded(reason)) for reason in service.wait_reasons(job.name).values()],
            lock_holder=service.catalog.lock_holder(job.lock),
            waits_for=service.catalog.waits_for(view.uid),
            ping_url_us=service.catalog.ping_url_created_us(view.uid),
        )

    async def post(self, name: str) -> None:
        """Performs the action of the button that the user pressed."""
        service, form, name = self.context.service, self.form(), self._attributes(name).job.name
        match form.get("do"):
            case "run":
                await self._run(name, form)
            case "enable" | "disable" as action:
                await set_disabled(service, self.caller, name, disabled=action == "disable")
                self.go(saved_advice.after_toggle(service, links.job_url(name), [name]))
            case "pause" | "resume" as action:
                end_us = pause_form.submitted_end(self, name, links.job_url(name)) if action == "pause" else 0
                if end_us is not None:
                    await pause_job(service, self.caller, name, end_us)
                    self.go(links.job_url(name))
            case "wait":
                now_us = self.context.wall_clock_us()
                await acknowledge(self.job_cache, self.caller, name, form.get("run_id", ""), now_us)
                self.go(confirmations.url_after(self, links.HOME, "acknowledge", [name]))
            case "ask-ping-url" | "ping-url" as action:
                self.check_role("editor")
                await self._ping_url(name, is_confirmed=action == "ping-url")
            case "ask-delete":
                self.check_role("editor")
                self._confirm_delete(service.job(name))
            case "delete":
                self.check_role("editor")
                await delete_job(service, self.caller, name)
                self.go(links.page_url("jobs"))
            case _:
                raise unknown_action()

    async def _run(self, name: str, form: Form) -> None:
        """After an error, the form "Run with" keeps its input, and has the error beside the field that caused it."""
        service, machines = self.context.service, (form["on"],) if form.get("on") else ()
        field = "env"
        try:
            env = forms.run_form({"env": variables(form.get("env", ""))})
            check_run(service, self.caller, name, env, ())
            field = "on"  # the variables are valid
            if asks_first(self, [name], links.job_url(name), [(key, form.get(key, "")) for key in ("env", "on")]):
                return
            started = await run_job(service, self.caller, name, env=env, on=machines)
        except (InvalidRequest, Forbidden, Conflict) as error:
            if "env" not in form:  # the button "Run now"
                raise
            self.set_status(self.context.refusal(error, self.request.headers).status)
            await self._show_contained(name, {field: message(error, field)})
        else:
            self.go(links.page_url("runs", started.run_id, job=name))

    async def _ping_url(self, name: str, *, is_confirmed: bool) -> None:
        """Shows a new ping URL in the response itself, because no later page can show it."""
        if not is_confirmed:
            effect = "The current URL stops working. The task must use the new URL from then on."
            self.confirm(f"Replace the ping URL of {name}?", effect, "Replace", links.job_url(name), {"do": "ping-url"})
            return
        settings = self.context.settings
        contacted = self.auth_result.via or settings.node_id
        made = await replace_ping_url(self.context.service, self.caller, name, contacted, settings.public_url)
        address = "ADDRESS:PORT" if self.auth_result.via else self.request.host  # forwarding drops `Host`
        url = next(iter(made.urls), f"{self.request.protocol}://{address}{made.path}")
        line, note = ping_example(url)
        shown = {"url": url, "line": line, "note": note, "enable_pings": f"{ENABLE_PINGS}."}
        self.show_page("ping_url.html", "Ping URL", name=name, made=made, **shown)

    def _confirm_delete(self, view: JobView) -> None:
        name = view.job.name
        check_deletion(self.context.service, [name])
        is_running = self.context.service.job_status(self._attributes(name)) == "running"
        warning = "The job is running. Deleting it does not kill that run." if is_running else ""
        offline = self.context.service.offline()
        if away := [
            holder.name for holder in self.context.service.catalog.holders.of(view.uid) if holder.node_id in offline
        ]:
            warning = f"Offline machines keep running the job until they are back: {where.named(away)}. {warning}"
        self.confirm(f"Delete the job {name}?", DELETION, "Delete", links.job_url(name), {"do": "delete"}, warning)

    async def _graph(self, view: JobView, times: Times) -> Markup:
        """The dependency graph, with the state that the Jobs page shows for each job."""
        found = chain_of(self.context.service, view)
        if len(found.jobs) == 1:
            return Markup()
        jobs, nodes = [self._attributes(name) for name in found.jobs], {}
        statuses = await job_status.of_all(self.job_cache.statuses(times.now_us), jobs)
        for attributes in jobs:
            status, ended_us = statuses[attributes.uid], last_end_us(attributes)
            is_result = job_status.state(status) in {"ok", *FAILURES}
            result = join(
                job_status.label(status), " ", tag("small", times.ago(ended_us)) if ended_us and is_result else ""
            )
            nodes[attributes.job.name] = chain.Node(result, links.job_url(attributes.job.name))
        return chain.graph(found, nodes)

    def _attributes(self, name: str) -> JobAttributes:
        """Raises UnknownJob."""
        found = self.context.service.catalog.named(fields.name(name, "name"))
        if found is None:
            raise UnknownJob(name)
        return found


class RenamePage(Page):
    """`/ui/jobs/{name}/rename`."""

    NEEDS: ClassVar = {"GET": "editor", "POST": "editor"}
    HERE = "Jobs"

    def get(self, name: str) -> None:
        self._show(name, name, {})

    async def post(self, name: str) -> None:
        new_name = self.form().get("new_name", "").strip()
        try:
            await rename_job(self.context.service, self.caller, name, fields.name(new_name, "new_name"))
        except (InvalidRequest, Conflict) as error:
            self.set_status(self.context.refusal(error, self.request.headers).status)
            self._show(name, new_name, {"new_name": error})
        else:
            self.go(links.job_url(new_name))

    def _show(self, name: str, new_name: str, errors: dict[str, object]) -> None:
        service = self.context.service
        view = service.job(fields.name(name, "name"))
        in_files = [member.job.name for member in (view, *service.jobs(view.dependents)) if is_managed(member.job)]
        form = FormFields({"new_name": new_name}, errors)
        self.show_page("rename.html", f"Rename {name}", name=name, form=form, in_files=in_files)
