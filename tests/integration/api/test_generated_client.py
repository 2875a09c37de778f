"""A client that openapi-python-client generates from the document of a real agent."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import requests

from tests.integration.api.agent_under_test import Agent

CLIENT = """
import sys
from generated import AuthenticatedClient

client = AuthenticatedClient(sys.argv[1], sys.stdin.read(), httpx_args={"trust_env": False})
"""

APPLY = """
from generated.api.monitoring import get_audit
from generated.api.sets_of_jobs import post_apply
from generated.models import ApplyInput

body = ApplyInput.from_dict({"jobs": [{"name": "generated", "schedule": "@manually", "command": "true"}]})
print(post_apply.sync(client=client, body=body).changes[0].action, get_audit.sync(client=client)[0].name)
"""

FILTERS = """
from generated.api.cluster import get_match
from generated.api.jobs import get_jobs

print(*(job.name for job in get_jobs.sync(client=client, metadata=["customer=1"])))
print(*(job.name for job in get_jobs.sync(client=client, tags=["customer=2"])))
print(get_match.sync(client=client, tags=["customer=2"]).agents)
"""


@pytest.fixture(scope="module")
def generated(agent: Agent, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory that contains the package `generated`."""
    directory = tmp_path_factory.mktemp("client")
    document = requests.get(f"{agent.url}/v1/openapi.json", auth=("", agent.token))
    (directory / "api.json").write_bytes(document.content)
    (directory / "config.yaml").write_text("post_hooks: []")
    generate = "openapi_python_client generate --path api.json --config config.yaml --meta none --output-path generated"
    subprocess.run([sys.executable, "-m", *generate.split()], cwd=directory, check=True)
    return directory


def output_of(program: str, agent: Agent, generated: Path) -> str:
    command = [sys.executable, "-c", CLIENT + program, agent.url]
    return subprocess.check_output(command, cwd=generated, input=agent.token, text=True)


@pytest.mark.slow
def test_a_generated_client_parses_the_responses_of_apply_and_audit(agent: Agent, generated: Path) -> None:
    """`openapi-python-client` generates a Python client from the agent's OpenAPI document. If it cannot read the schema
    of a response, it omits that type, and the generated function returns `None`."""
    try:
        assert output_of(APPLY, agent, generated) == "create generated\n"
    finally:
        requests.delete(f"{agent.url}/v1/jobs/generated", auth=("", agent.token))


@pytest.mark.slow
def test_a_generated_client_filters_by_metadata_and_tags(agent: Agent, generated: Path) -> None:
    """The generator ignores the style `deepObject`. For a parameter that is an object, it would send `customer=1`."""
    jobs = {"first": {"metadata": {"customer": "1"}}, "second": {"tags": {"customer": "2"}}}
    try:
        for name, fields in jobs.items():
            body = {"schedule": "@manually", "command": "true"} | fields
            requests.put(f"{agent.url}/v1/jobs/{name}", json=body, auth=("", agent.token)).raise_for_status()
        assert output_of(FILTERS, agent, generated) == "first\nsecond\n[]\n"
    finally:
        for name in jobs:
            requests.delete(f"{agent.url}/v1/jobs/{name}", auth=("", agent.token))


@pytest.mark.parametrize(("path", "name"), [("jobs", "metadata"), ("jobs", "tags"), ("match", "tags")])
def test_a_filter_that_requests_reduces_to_its_key_is_refused(agent: Agent, path: str, name: str) -> None:
    """`requests` sends only the keys of a nested dict: `metadata=customer`."""
    response = requests.get(f"{agent.url}/v1/{path}", {name: {"customer": "1"}}, auth=("", agent.token))
    assert (response.status_code, response.json()["error"]["field"]) == (400, name)
