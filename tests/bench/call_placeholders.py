"""The values of `$name` in the table of calls. They are prepared before a call is timed."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Any

from agents import CALL_SECONDS, wait_until
from call_data import DAYS, HERE, Size, TimedAgent
from failed import Failed

PLACEHOLDER = re.compile(r"\$([a-z_]+)")
NUMBERS = count(1)


class Placeholders:
    """The values for one call. `clean_up` deletes the jobs that were created for it, so the size stays the same."""

    job = "job-1"
    days = DAYS
    wide_pattern = "(?i)" + "[\u0100-\uffff]" * 200

    def __init__(self, agent: TimedAgent, size: Size, webhook: str) -> None:
        self._agent = agent
        self._jobs: list[str] = []
        self.chain_end = f"chain-{size.chain}"
        self.webhook = webhook
        self.now = f"{datetime.now(UTC):%FT%TZ}"
        self.yesterday = f"{datetime.now(UTC) - timedelta(days=1):%FT%TZ}"

    def fill(self, value: Any) -> Any:
        """Replace the placeholders in a text, or in the texts of a JSON value."""
        match value:
            case dict():
                return {key: self.fill(item) for key, item in value.items()}
            case list():
                return [self.fill(item) for item in value]
            case str() if whole := PLACEHOLDER.fullmatch(value):
                return getattr(self, whole[1])
            case str():
                return PLACEHOLDER.sub(lambda found: str(getattr(self, found[1])), value)
        return value

    def clean_up(self) -> None:
        self._agent.settle()
        for name in self._jobs:
            with suppress(Failed):  # the call has deleted it, or has used the name for something else
                self._agent.call("DELETE", f"/v1/jobs/{name}")

    def _name(self) -> str:
        self._jobs.append(f"extra{next(NUMBERS)}")
        return self._jobs[-1]

    def _job(self, **fields: object) -> str:
        job = {"name": self._name(), "schedule": "@yearly", "command": "true", "tags": HERE} | fields
        return self._agent.call("POST", "/v1/jobs", job)["name"]

    def _resource(self, kind: str, body: object) -> str:
        name = self._name()
        self._agent.call("PUT", f"/v1/{kind}/{name}", body)
        return name

    def _file(self, text: str, suffix: str = "") -> Path:
        path = self._agent.directory.with_name(self._name() + suffix)
        path.write_text(text)
        return path

    def _newest(self, job: str) -> dict[str, Any]:
        return self._agent.call("GET", f"/v1/jobs/{job}/executions?_end=1&output_size_limit=1")[0]

    def _finished_run(self, job: str) -> str:
        self._agent.run(job)
        self._agent.settle()
        return self._newest(job)["run_id"]

    @cached_property
    def new(self) -> str:
        return self._name()

    @cached_property
    def spare(self) -> str:
        return self._job()

    @cached_property
    def spare_run(self) -> str:
        return self._finished_run(self.spare)

    @cached_property
    def failed(self) -> str:
        name = self._job(command="false")
        self._finished_run(name)
        return name

    @cached_property
    def paused(self) -> str:
        self._agent.call("POST", "/v1/pause", {"jobs": [self.spare]})
        return self.spare

    @cached_property
    def standalone(self) -> str:
        name = self._job(standalone=True)
        wait_until("the local copy", lambda: name.encode() in self._agent.read("/v1/local/jobs"), CALL_SECONDS)
        return name

    @cached_property
    def running(self) -> str:
        name = self._job(command="sleep 30")
        self._agent.run(name)
        wait_until("a running job", lambda: self._agent.call("GET", "/v1/history?status=running"), CALL_SECONDS)
        return name

    @cached_property
    def running_execution(self) -> str:
        return self._newest(self.running)["id"]

    @cached_property
    def running_run(self) -> str:
        return self._newest(self.running)["run_id"]

    @cached_property
    def output_execution(self) -> str:
        return self._newest("long-output")["id"]

    @cached_property
    def output_run(self) -> str:
        return self._newest("long-output")["run_id"]

    @cached_property
    def chain_run(self) -> str:
        return self._newest("chain-1")["run_id"]

    @cached_property
    def change(self) -> object:
        self._agent.call("PATCH", f"/v1/jobs/{self.spare}", {"command": "false"})
        return self._agent.call("GET", f"/v1/changes?name={self.spare}")[0]["id"]

    @cached_property
    def former_machine(self) -> str:
        self._job(tags={"meshcron.host": self.new})
        return self.new

    @cached_property
    def monitor(self) -> str:
        return self._job(executor="monitor", command="", tags={})

    @cached_property
    def ping_secret(self) -> str:
        return self._agent.call("POST", f"/v1/monitors/{self.monitor}/url")["path"].rpartition("/")[2]

    @cached_property
    def calendar(self) -> str:
        return self._resource("calendars", {"text": DAYS})

    @cached_property
    def secret(self) -> str:
        return self._resource("secrets", {"value": "correct horse"})

    @cached_property
    def receiver(self) -> str:
        return self._resource("notify", {"kind": "webhook", "to": self.webhook, "every_job": False})

    @cached_property
    def token(self) -> str:
        return self._agent.call("POST", "/v1/tokens", {"name": self._name(), "role": "viewer"})["id"]

    @cached_property
    def invitation(self) -> str:
        return self._agent.call("POST", "/v1/invitations", {})["id"]

    @cached_property
    def static_version(self) -> str:
        return self._agent.read("/ui/import").decode().partition("/ui/static/")[2].partition("/")[0]

    @cached_property
    def exported(self) -> object:
        return self._agent.call("GET", "/v1/export")[:100]

    @cached_property
    def exported_file(self) -> Path:
        return self._file(self._agent.read("/v1/export").decode(), ".json")

    @cached_property
    def crontab(self) -> str:
        return f"0 0 1 1 * uptime {self._name()}\n"

    @cached_property
    def crontab_file(self) -> Path:
        return self._file(self.crontab)

    @cached_property
    def days_file(self) -> Path:
        return self._file(DAYS)

    @cached_property
    def job_file(self) -> Path:
        return self._file(f"name: {self.new}\nschedule: '@yearly'\ncommand: uptime\n", ".yaml")

    @cached_property
    def dkron_file(self) -> Path:
        job = {"name": self.new, "schedule": "@yearly", "executor": "shell", "executor_config": {"command": "true"}}
        return self._file(json.dumps([job]), ".json")

    @cached_property
    def new_file(self) -> Path:
        return self._agent.directory.with_name(self._name())
