"""How long a worker keeps an output, and what a reader learns when bytes of it are missing."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster

pytestmark = pytest.mark.slow

SIZE = 1_288_895
"""What LONG prints. The worker keeps 256 KiB of it."""

LONG = "seq 200000"
ON_WORKER = {"role": "db"}


@pytest.fixture
def pair(directory: Path) -> Iterator[tuple[MeshAgent, MeshAgent]]:
    """A leader and a worker."""
    with closing(RealCluster(directory, ["leader", "worker"])) as cluster:
        worker = cluster["worker"]
        worker.flags += ("--voter", "never", "--output-max", "256KiB")
        worker.module = "tests.integration.mesh.early_sweeps"
        cluster.start(voters=1)
        yield cluster["leader"], worker


def kept(worker: MeshAgent) -> list[Path]:
    return list((worker.directory / "executions" / "kept").iterdir())


def download(leader: MeshAgent, job: str) -> str:
    """The first output of a job, from the link of the page's button."""
    response = leader.client("GET", f"/v1/jobs/{job}/executions/{leader.executions(job)[0]['id']}/output")
    assert response.status == 200
    return response.body.decode()


def missing(text: str) -> int:
    """The bytes that a copy of LONG's output names as missing. With those that it has, they must be all."""
    [line] = re.finditer(r"\n\[meshcron: (\d+) bytes [a-z ]+\]\n", text)
    assert len(text) - len(line[0]) + int(line[1]) == SIZE
    assert text.endswith("\n199999\n200000\n")
    return int(line[1])


def test_each_reader_of_an_output_learns_how_many_bytes_are_missing(pair: tuple[MeshAgent, MeshAgent]) -> None:
    leader, worker = pair

    def check(command: str, code: int, why: str) -> None:
        done = meshcron(*command.split(), "--data-dir", leader.directory)
        assert done.returncode == code, done.stderr
        assert done.stderr.count(f"the output is incomplete: {missing(done.stdout):,} bytes {why}") == 1

    leader.add("long", f"{LONG}; exit 7", tags=ON_WORKER)
    leader.add("nested", r"printf '\n[meshcron: 9 bytes not kept]\n'; seq 9", tags=ON_WORKER)
    check("run long --wait", 7, "were not kept")
    check("output long", 1, "were not kept")
    check("logs long --follow", 1, "were not kept")
    assert missing(download(leader, "long")) > SIZE - 256 * 1024
    for command in ("run nested --wait", "output nested --follow"):
        done = meshcron(*command.split(), "--data-dir", leader.directory)
        assert (done.returncode, done.stderr, done.stdout.count("\n")) == (0, "", 11)

    worker.stop()
    check("output long", 1, "are on an unreachable machine")
    assert missing(download(leader, "long")) == SIZE - 4096

    for file in kept(worker):
        file.unlink()
    worker.start()
    wait_for(lambda: "not kept" in download(leader, "long"), "the worker's response")
    check("output long --follow", 1, "were not kept")
    done = meshcron("output", "long", "--json", "--data-dir", leader.directory)
    assert (json.loads(done.stdout)["output_truncated"], "only a part" in done.stderr) == (True, True)


def test_a_worker_keeps_an_output_for_as_long_as_the_history_has_its_record(pair: tuple[MeshAgent, MeshAgent]) -> None:
    """All outputs are 20 days old when the worker restarts. It deletes one only when its job is gone."""
    leader, worker = pair
    leader.add("standalone", "seq 5000", "@every 2s", tags=ON_WORKER, standalone=True)
    for name in ("ordinary", "removed"):
        leader.add(name, "seq 5000", tags=ON_WORKER)
        leader.call("POST", f"/v1/jobs/{name}/run?wait=20")
    wait_for(lambda: any(one["success"] for one in leader.executions("standalone")), "a standalone run")
    whole = download(leader, "removed")
    wait_for(lambda: len(kept(worker)) >= 3, "the stored outputs")
    leader.call("DELETE", "/v1/jobs/removed")
    worker.stop()
    old = kept(worker)
    for file in old:
        os.utime(file, (time.time() - 20 * 86400,) * 2)

    worker.start()
    wait_for(lambda: not all(map(Path.exists, old)), "the deletion of the removed job's output")
    assert sum(map(Path.exists, old)) == len(old) - 1
    first = next(one for one in leader.executions("standalone") if one["success"])
    assert leader.call("GET", f"/v1/executions/standalone/{first['id']}")["output"] == whole
    assert download(leader, "ordinary") == whole
    leader.call("DELETE", "/v1/jobs/ordinary")
    wait_for(lambda: sum(map(Path.exists, old)) == len(old) - 2, "the deletion of the second output")
