"""Handlers that list monitors and replace their ping URLs. A monitor is created, changed and deleted as a job."""

from __future__ import annotations

from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import PAGE
from meshcron.domain.commands import JobView
from meshcron.service.actions.monitors import replace_ping_url
from meshcron.service.schema import fields
from meshcron.service.schema.job_schema import JobJson
from meshcron.service.schema.json_types import Named, Time, about
from meshcron.text.times import instant_text


class MonitorJson(Named):
    url_created_at: Annotated[Time, about("When the ping URL was created.")]
    job: JobJson


class PingUrlJson(TypedDict):
    """A new ping URL. It is shown only once."""

    name: str
    path: Annotated[str, about("The secret path. It works at every agent.")]
    urls: Annotated[list[str], about("The URLs that other machines can reach, the best first. It may be empty.")]


class MonitorsHandler(Handler):
    @operation(Section.JOBS, "viewer", "List the monitors", *PAGE)
    def get(self) -> Listing[MonitorJson]:
        service = self.context.service
        names = [attrs.job.name for attrs in self.context.job_cache.jobs() if attrs.job.is_monitor]
        return self.table([self._monitor_json(view) for view in service.jobs(names)])

    def _monitor_json(self, view: JobView) -> MonitorJson:
        created_us, name = self.context.service.catalog.ping_url_created_us(view.uid), view.job.name
        job = self.context.job_lists.show(view)
        return {"id": name, "name": name, "url_created_at": instant_text(created_us), "job": job}


class PingUrlHandler(Handler):
    @operation(Section.JOBS, "editor", "Create or replace the ping URL of a monitor", statuses=(201,))
    async def post(self, name: str) -> PingUrlJson:
        settings = self.context.settings
        contacted, name = self.auth_result.via or settings.node_id, fields.name(name, "name")
        made = await replace_ping_url(self.context.service, self.caller, name, contacted, settings.public_url)
        return {"name": name, "path": made.path, "urls": made.urls}
