"""The nine original routes, on which the clients of early Dkron depend: method, path, status, field names and types."""

from __future__ import annotations

import json
import shlex
from typing import Any, NamedTuple

STATUS = {"agent": {"name": str, "version": str}, "serf": {"encrypted": str}, "tags": dict}
JOB = {
    **dict.fromkeys(("name", "schedule", "command", "owner", "owner_email", "run_as_user"), str),
    **dict.fromkeys(("success_count", "error_count"), int),
    **dict.fromkeys(("last_success", "last_error"), str),
    "disabled": bool,
    "tags": dict,
}
MEMBER = {
    **dict.fromkeys(("Name", "Addr"), str),
    **dict.fromkeys(("Port", "Status", "ProtocolMin", "ProtocolMax", "ProtocolCur"), int),
    **dict.fromkeys(("DelegateMin", "DelegateMax", "DelegateCur"), int),
    "Tags": dict,
}
EXECUTION = {**dict.fromkeys(("job_name", "started_at", "finished_at", "output", "node_name"), str), "success": bool}

NEW_JOB = {
    "name": "disk-report",
    "schedule": "0 15 6 * * *",
    "command": "df -h /",
    "owner": "Storage team",
    "owner_email": "storage@example.org",
    "run_as_user": "reports",
    "disabled": False,
    "tags": {"role": "db"},
}
"""A request with every field that those clients can set."""


class Route(NamedTuple):
    """`fields` has the types of the response's fields. In a list, it stands for each item."""

    method: str
    path: str
    status: str
    fields: dict[str, Any] | list[dict[str, Any]]
    body: dict[str, Any] | None = None

    def __str__(self) -> str:
        return f"{self.method} {self.path}"

    def curl(self, address: str, name: str) -> str:
        """The request with the manual's `call`. Those clients send a content type with all writes, even empty ones."""
        command = ["call", "-X", self.method, address + self.path.format(name=name)]
        command += ["-H", "Content-Type: application/json"] if self.method != "GET" else []
        command += ["-d", json.dumps(self.body)] if self.body else []
        return shlex.join(command)


CREATE = Route("POST", "/v1/jobs", "201 Created", JOB, NEW_JOB)
ROUTES = [
    Route("GET", "/v1/", "200 OK", STATUS),
    CREATE,
    Route("GET", "/v1/jobs/{name}", "200 OK", JOB),
    Route("GET", "/v1/jobs", "200 OK", [JOB]),
    Route("POST", "/v1/jobs/{name}", "200 OK", JOB),
    Route("GET", "/v1/members", "200 OK", [MEMBER]),
    Route("GET", "/v1/leader", "200 OK", MEMBER),
    Route("GET", "/v1/executions/{name}", "200 OK", [EXECUTION]),
    Route("DELETE", "/v1/jobs/{name}", "200 OK", JOB),
]
"""In an order that works on a cluster without jobs."""


def assert_fields(found: Any, expected: Any, where: str = "response") -> None:
    """Asserts that `found` has every expected field with its type. A list must not be empty."""
    kind = expected if isinstance(expected, type) else type(expected)
    assert type(found) is kind, f"{where} is {found!r}, not of type {kind.__name__}"
    if isinstance(expected, dict):
        for key, value in expected.items():
            assert key in found, f"{where} has no {key}"
            assert_fields(found[key], value, f"{where}.{key}")
    elif isinstance(expected, list):
        assert found, f"{where} is empty"
        for at, item in enumerate(found):
            assert_fields(item, expected[0], f"{where}.{at}")
