"""The data of a released agent opens whole with today's build."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from meshcron.store.files.directory import DataDirectory, machine_id
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.released.conftest import RELEASED, unpack

TOLD: dict[str, list[dict[str, Any]]] = json.loads((RELEASED / "told-480d0a9.json").read_text())
"""What the release itself answers about this data. Later builds may add fields."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """Today's agent on the data of 480d0a9, as after an upgrade of its machine. The tests read only."""
    folder = unpack("data-480d0a9.tar.xz", tmp_path_factory.mktemp("released"))
    bring_home(folder / "data")
    flags = ["--key-file", str(folder / "cluster.key"), "--tag", "role=web", "--tag", "site=a"]
    real = RealAgent(folder / "data", *flags)
    real.start()
    yield real
    real.stop()


def bring_home(data: Path) -> None:
    """Write this machine and folder into node.json, as if the data had been made here: a copy would be refused."""
    directory = DataDirectory(data, machine_id())
    node = directory._read()
    assert node is not None
    directory._replace(replace(node, place=directory._place()))


def kept(before: dict[str, Any], after: dict[str, Any]) -> dict[str, Any]:
    """As much of an object as the release knew."""
    return {key: after.get(key) for key in before}


def test_every_job_has_every_setting(agent: RealAgent) -> None:
    """Eight jobs were stored; each still has the schedule, tags, environment and all else that it had."""
    jobs = {job["name"]: job for job in agent.call("GET", "/v1/jobs")}
    assert sorted(jobs) == sorted(job["name"] for job in TOLD["jobs"])
    assert [kept(job, jobs[job["name"]]) for job in TOLD["jobs"]] == TOLD["jobs"]


def test_every_execution_has_its_record_and_output(agent: RealAgent) -> None:
    """The history is whole: times, exit codes, reasons, and what each command wrote."""
    found = []
    for told in TOLD["executions"]:
        place = f"/v1/executions/{quote(told['job_name'])}/{told['id']}"
        output = agent.client("GET", f"{place}/output")
        assert output.status == 200, output
        record = kept(told, agent.call("GET", place))
        found.append(record | {"output": output.body.decode(), "output_truncated": told["output_truncated"]})
    assert found == TOLD["executions"]


def test_the_execution_that_was_open_ends(agent: RealAgent) -> None:
    """Its agent was killed while it ran. Its process is gone, and the record says so."""

    def ended() -> str:
        [slow] = agent.executions("slow")
        return str(slow["status"]) if slow["status"] in {"failed", "lost"} else ""

    wait_for(ended, "the end of `slow`")


def test_tokens_are_valid(agent: RealAgent) -> None:
    """Programs have them in their configuration. The file holds the administrator's."""
    assert [token for token in agent.call("GET", "/v1/tokens") if not token["node_id"]] == TOLD["tokens"]
    client = agent.client
    client.token = (agent.folder / "admin.token").read_text().strip()
    assert client("GET", "/v1/tokens").status == 200
