"""Sends requests that schemathesis generates from the OpenAPI document to a new agent, and validates the responses.

Usage: python -m tests.integration.api.generated_requests DIRECTORY EXAMPLES [SEED]

This is a program of its own, because schemathesis patches Hypothesis. Nothing generated runs or is contacted: see
`Session.make_harmless`.
"""

from __future__ import annotations

import json
import socket
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from schemathesis import Case, GenerationMode, checks
from schemathesis.core.failures import FailureGroup

from tests.integration.agent.real_agent import RealAgent

LEFT_OUT = {"GET /v1/events", "POST /v1/leave"}
"""The operations that are not requested: the event stream never ends, and leaving would stop the agent."""

CHECKS = (
    "not_a_server_error status_code_conformance content_type_conformance response_headers_conformance"
    " response_schema_conformance"
).split()

RAN, SPARE = "the_job_that_ran", "spare"
"""The name of the only job that runs, and the name of every object that generated requests may change."""

IDLE = {"command": "true", "executor": "shell", "executor_config": {}, "tags": {"nobody": "has this tag"}}
"""These fields keep a job from running."""

KEPT_KEYS = set(
    "agent agents all cron crontab digest dry_run every_job expires_at expires_in for jobs key known name on password"
    " prune role run_id source tag tags template text timezone until user value".split()
)
"""The keys that keep their generated values in a body that is not a job. Other keys are dropped, new ones too."""


def idle(job: Any) -> Any:
    """A generated job, or a list of jobs, that no agent runs."""
    if isinstance(job, list):
        return [idle(one) for one in job]
    return {"name": SPARE, "schedule": "@manually"} | job | IDLE if isinstance(job, dict) else job


class Session:
    """One agent, with the status counts and validation failures of its responses."""

    def __init__(self, agent: RealAgent, webhook: str) -> None:
        self.agent = agent
        self.receiver = {"kind": "webhook", "to": webhook}
        self.statuses: Counter[int] = Counter()
        self.failures: dict[str, str] = {}
        agent.add(RAN, "echo done")
        agent.call("POST", f"/v1/jobs/{RAN}/run?wait=20")
        [self.execution] = agent.executions(RAN)
        agent.add("monitor", "", executor="monitor")
        self.ping_secret = agent.call("POST", "/v1/monitors/monitor/url")["path"].rpartition("/")[2]

    def send_generated(self, operation: Any, mode: GenerationMode, examples: int, chosen_seed: int) -> None:
        """Sends valid or invalid requests. Every second one names something that exists."""
        cases = []

        @seed(chosen_seed)
        @settings(
            max_examples=examples,
            database=None,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(operation.as_strategy(generation_mode=mode))
        def collect(case: Case) -> None:
            cases.append(case)

        collect()
        self.restore_objects()
        for at, case in enumerate(cases):
            if at % 2 == 0:
                self.use_existing_names(case)
            self.send(case)

    def restore_objects(self) -> None:
        """Restores the objects that earlier requests have paused or deleted."""
        self.agent.call("POST", "/v1/unpause")
        self.agent.call("POST", "/v1/jobs", idle({}))
        self.agent.call("PUT", f"/v1/notify/{SPARE}", self.receiver)
        self.agent.call("PUT", f"/v1/calendars/{SPARE}", {"text": "2030-12-25"})
        self.agent.call("PUT", f"/v1/secrets/{SPARE}", {"value": "made up"})

    def use_existing_names(self, case: Case) -> None:
        """Makes the request name existing objects. Generated names and ETags would mostly get 404 and 412."""
        reads_history = "/executions" in case.path and case.method != "DELETE"
        known = {
            "name": RAN if reads_history else SPARE,
            "secret": self.ping_secret,
            "signal": "log",
            "id": self.execution["run_id" if case.path.startswith("/v1/runs") else "id"],
        }
        case.path_parameters = {key: known[key] for key in case.path_parameters}
        for name in ("If-Match", "If-None-Match"):
            case.headers.pop(name, None)

    def make_harmless(self, case: Case) -> None:
        """Pins every command and address, and all that could make a generated job run."""
        if case.path.endswith(("/run-on", "/run-as-of")):  # they can ignore the tags of a job
            case.path_parameters = {"name": RAN}
        if case.path == "/v1/import":
            case.query = {"dry_run": "true"}
        if case.path == "/v1/members/{name}":
            case.path_parameters = {"name": "nobody"}
        if "wait" in case.query:
            case.query["wait"] = "0.01"
        if case.media_type == "multipart/form-data":
            case.body = {"file": json.dumps([idle({})]).encode()}
        elif isinstance(case.body, bytes):
            case.body = b"not JSON: " + case.body
        elif case.path in {"/v1/jobs", "/v1/restore"} or (case.path == "/v1/jobs/{name}" and case.method != "POST"):
            case.body = idle(case.body)
        elif isinstance(case.body, dict):
            pinned = {"/v1/exec": {"command": "true"}, "/v1/notify": self.receiver, "/v1/notify/{name}": self.receiver}
            kept = {
                key: idle(value) if key == "jobs" else value for key, value in case.body.items() if key in KEPT_KEYS
            }
            case.body = kept | pinned.get(case.path, {})

    def send(self, case: Case) -> None:
        """Sends a request, then again without each field that was refused: one wrong field hides all later ones."""
        dropped = {""}
        while (field := self.refused_field(case)) not in dropped:
            dropped.add(field)
            holders = [part for part in (case.query, case.body) if isinstance(part, dict) and field in part]
            if not holders:
                return
            del holders[0][field]

    def refused_field(self, case: Case) -> str:
        """Sends a request once, and validates the response. Returns the field that a 400 response names, or an empty
        string."""
        self.make_harmless(case)
        headers = {"Authorization": f"Bearer {self.agent.token}"}
        response = case.call(self.agent.url, headers=headers, timeout=60, allow_redirects=False)
        self.statuses[response.status_code] += 1
        try:
            case.validate_response(response, checks=[getattr(checks, name) for name in CHECKS])
        except FailureGroup as failures:
            self.failures.setdefault(case.operation.label, failures.message)
            return ""
        return response.json()["error"]["field"].partition(".")[0] if response.status_code == 400 else ""


def main(directory: str, examples: str, chosen_seed: str = "0") -> None:
    """Prints the counts of the statuses and the first failure of each operation, as JSON."""
    checks.load_all_checks()
    agent = RealAgent(Path(directory) / "data")
    agent.start()
    try:
        with socket.socket() as unused_port:  # holds the port of all webhooks, and accepts no connection
            unused_port.bind(("127.0.0.1", 0))
            session = Session(agent, f"http://127.0.0.1:{unused_port.getsockname()[1]}/")
            document = agent.call("GET", "/v1/openapi.json")
            for each in document["components"]["schemas"].values():
                each["additionalProperties"] = False
            schema = schemathesis.openapi.from_dict(document)
            schema.validate()
            for operation in (result.ok() for result in schema.get_all_operations()):
                can_be_wrong = len(operation.body) or len(operation.query)
                for mode in GenerationMode if can_be_wrong else [GenerationMode.POSITIVE]:
                    if operation.label not in LEFT_OUT:
                        session.send_generated(operation, mode, int(examples), int(chosen_seed))
    finally:
        agent.stop()
    print(json.dumps({"statuses": session.statuses, "failures": session.failures}, indent=2))


if __name__ == "__main__":
    main(*sys.argv[1:])
