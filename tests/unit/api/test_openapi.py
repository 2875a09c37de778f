"""`/v1/openapi.json` says what the code does."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from meshcron.api import routes as app
from meshcron.service.schema import forms
from meshcron.service.schema.job_schema import JobInput
from tests.manual import api_reference
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.described import ROUTES, check, strict_document


def test_every_route_is_described_once() -> None:
    """Every method that a caller can use appears in the document."""
    described = [
        f"{method.upper()} {path}" for path, methods in strict_document()["paths"].items() for method in methods
    ]
    assert sorted(described) == sorted(f"{method} {path}" for path, handler in ROUTES for method in handler.NEEDS)


def test_the_table_of_routes_is_current() -> None:
    """Update docs/api.md with `scripts/manual`."""
    assert api_reference.PAGE.read_text(encoding="utf-8") == api_reference.page()


def test_every_parameter_and_field_is_described() -> None:
    """The handlers read no query parameter and no field of a job that the document lacks."""
    source = "".join(file.read_text() for file in Path(app.__file__).parent.rglob("*.py"))
    read = set(re.findall(r'query\.\w+\("(\w+)"', source))
    operations = [operation for path in strict_document()["paths"].values() for operation in path.values()]
    assert {"wait", "tags"} <= read <= {one["name"] for operation in operations for one in operation["parameters"]}
    assert forms._JOB.keys() <= JobInput.__annotations__.keys()


def test_the_document_names_roles_and_operations(viewer: Client) -> None:
    """The roles are those of the handlers. A generator of clients finds one name for each operation."""
    paths = viewer("GET", "/v1/openapi.json").json["paths"]
    assert paths["/v1/tokens"]["get"]["description"] == "Requires the role admin."
    without_token = [path for path, methods in paths.items() if "security" in methods.get("get", ())]
    assert without_token == ["/ping/{secret}", "/ping/{secret}/{signal}", "/health", "/ready"]
    names = [operation["operationId"] for methods in paths.values() for operation in methods.values()]
    assert len(set(names)) == len(names)


def test_an_answer_that_drifts_is_noticed(viewer: Client, cluster: FakeCluster) -> None:
    """A field is new, has another type or format, or is missing; or the status is new."""
    cluster.add_job("a")
    answer = viewer("GET", "/v1/jobs/a")
    bodies = [answer.json | {"new": 1}, answer.json | {"retries": "0"}, answer.json | {"next": "soon"}, {"name": "a"}]
    for drifted in (answer._replace(status=202), *(answer._replace(body=json.dumps(one).encode()) for one in bodies)):
        with pytest.raises(AssertionError, match="does not describe"):
            check("GET", "/v1/jobs/a", drifted)


def test_a_start_does_not_load_it() -> None:
    """Most agents are never asked for the document."""
    program = "import sys, meshcron.daemon.main; print('meshcron.api.openapi' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"


def test_every_array_has_items(viewer: Client) -> None:
    """JSON Schema allows an array without `items`, but openapi-python-client drops each type that contains one."""
    objects: list[dict[str, object]] = []
    json.loads(viewer("GET", "/v1/openapi.json").body, object_hook=objects.append)
    arrays = [schema for schema in objects if schema.get("type") == "array"]
    assert arrays
    assert [schema for schema in arrays if "items" not in schema] == []
