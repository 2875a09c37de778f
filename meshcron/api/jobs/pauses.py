"""Handlers that pause and resume the whole cluster, the machines with a tag, or single jobs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from meshcron.api.access.auth import Need
from meshcron.api.base.handler import Handler
from meshcron.api.base.job_writes import precondition
from meshcron.api.schema import fields
from meshcron.api.schema.bodies import JsonObject
from meshcron.domain.pauses import FOR_GOOD_US, Paused, of_job
from meshcron.errors import InvalidRequest
from meshcron.service.actions.pauses import pause_job, pause_schedules, resume_schedules
from meshcron.text.times import instant_text


class UnpauseHandler(Handler):
    """`POST /v1/unpause`: jobs run on their schedules again."""

    NEEDS: ClassVar[Mapping[str, Need]] = {"POST": "operator"}
    PAUSED: ClassVar[bool] = False

    async def post(self) -> None:
        """Answers with all active pauses, including earlier ones. Without a body it applies to the whole cluster."""
        body = self.optional_body()
        until_us = self._until_us(body) if self.PAUSED else 0
        jobs = fields.items(body.get("jobs") or [], "jobs", fields.name)
        tag = _tag(body.get("tag") or "", "tag")
        given = body.get("allow_new_jobs") if self.PAUSED else None
        # Dkron's pause, which has neither a body nor an end, refuses new jobs.
        allow_new_jobs = bool(until_us) if given is None else fields.flag(given, "allow_new_jobs")
        if jobs and tag:
            raise InvalidRequest("tag", "cannot be used together with jobs", "send one of the two")
        service, caller, key = self.context.service, self.caller, self.key
        for name in jobs:
            service.job(name)
        if jobs:
            end_us, required = (until_us or FOR_GOOD_US) if self.PAUSED else 0, precondition(self.request.headers)
            for name in jobs:
                await pause_job(service, caller, name, end_us, precondition=required, key=key and f"{key}+{name}")
        elif self.PAUSED:
            await pause_schedules(service, caller, until_us, tag=tag, allow_new_jobs=allow_new_jobs, key=key)
        else:
            await resume_schedules(service, caller, tag=tag, key=key)
        self.show(self._all())

    def _until_us(self, body: JsonObject) -> int:
        """When the pause ends; 0 = no end was given. Raises InvalidRequest."""
        if body.get("until") and body.get("for"):
            raise InvalidRequest("for", "cannot be used together with until", "send one of the two")
        now_us = self.context.wall_clock_us()
        if body.get("for") is not None:
            length_us = fields.duration(body["for"], "for")
            if not length_us:
                raise InvalidRequest("for", "has a length of zero", 'such as "2h"')
            return now_us + length_us
        until_us = fields.instant(body.get("until") or "", "until")
        if 0 < until_us <= now_us:
            raise InvalidRequest("until", "has passed", "a time in the future")
        return until_us if until_us < FOR_GOOD_US else 0

    def _all(self) -> JsonObject:
        service, now_us = self.context.service, self.context.wall_clock_us()
        whole, tags = service.pauses()
        jobs = [(facts.job.name, of_job(facts.job)) for facts in self.context.job_cache.jobs()]
        return {
            "paused": whole is not None,
            "allow_new_jobs": service.allows_new_jobs(),
            **_shown(whole or Paused()),
            "tags": [{"tag": one.tag, **_shown(one)} for one in tags if one.covers(now_us)],
            "jobs": [{"job": name, **_shown(one)} for name, one in jobs if one and one.covers(now_us)],
        }


class PauseHandler(UnpauseHandler):
    """`GET /v1/pause` lists the pauses. POST pauses scheduled runs; manual runs still work."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    PAUSED: ClassVar = True

    def get(self) -> None:
        """Everything that is paused now."""
        self.show(self._all())


def _shown(one: Paused) -> JsonObject:
    return {"until": instant_text(one.until_wall_us) if one.until_wall_us else None, "by": one.by}


def _tag(value: object, path: str) -> str:
    """A tag of machines as `role=web`; "" = none."""
    found = fields.line()(value, path)
    key, equals, tag = found.partition("=")
    if found and not (key.strip() and equals and tag.strip()):
        raise InvalidRequest(path, "is not a tag with its value", '"role=web"')
    return found
