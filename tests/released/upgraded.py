"""Starts the current build on the data directory of a release, as after an upgrade of its machine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
import zoneinfo
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from meshcron.formats.api_constants import CRONTAB_LINE
from meshcron.runtime.containers.engine import ENGINES
from meshcron.service.advice.one_shots import ALREADY_RUN
from meshcron.store.files.directory import DataDirectory, machine_id
from tests.integration.agent.real_agent import ROOT, RealAgent, environment, wait_for
from tests.netns.network import Network, enter
from tests.released.releases import R_098D0A8A, Release
from tests.unit.api.api_client import Client, HttpResponse

SHIFTED_CLOCK = """
import time

real = time.time_ns
time.time_ns = lambda: real() + {offset_ns}
time.time = lambda: time.time_ns() / 1e9
"""
"""A `sitecustomize` module that shifts the wall clock of the agent."""

WAIT_SECONDS = 60
"""The timeout of a wait or a command, which may include the return of an agent to its cluster on a busy machine."""


class NamespaceClient(Client):
    """Sends each request from a thread inside a network namespace."""

    def __init__(self, namespace: str, port: int, token: str | None) -> None:
        super().__init__(port, token)
        self._namespace = namespace

    def __call__(self, *args: Any, **kwargs: Any) -> HttpResponse:
        with ThreadPoolExecutor(1, initializer=enter, initargs=(self._namespace,)) as inside:
            return inside.submit(super().__call__, *args, **kwargs).result()


class UpgradedAgent(RealAgent):
    """An agent on the directory `name` of an unpacked archive. With a `namespace`, it runs in that namespace."""

    def __init__(self, release: Release, unpacked: Path, namespace: str, name: str = "data") -> None:
        flags = ["--key-file", str(unpacked / "cluster.key"), "--tag", "role=web", "--tag", "site=a"]
        before: Sequence[str] = ("ip", "netns", "exec", namespace) if namespace else ()
        super().__init__(unpacked / name, *flags, before=before)
        self.release = release
        self.unpacked = unpacked
        self.namespace = namespace

    def start(self, *flags: str, **variables: str) -> None:
        """Start the agent with the shifted clock, the time zones of the archive, and stand-ins for the container
        engines."""
        super().start(*flags, **variables, **self._variables)

    def wait_until_ready(self) -> None:
        wait_for(lambda: self.client("GET", "/ready").status == 200, "a ready agent", WAIT_SECONDS)

    def run_command(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run a meshcron command on the data directory, with the agent's clock and network, and wait for its end."""
        command = [*self._before, sys.executable, "-m", self.module, *arguments, "--data-dir", self.directory]
        variables = environment(**self._variables)
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)

    @property
    def _variables(self) -> dict[str, str]:
        return {
            "PYTHONPATH": f"{self.unpacked}:{ROOT}",
            "PATH": f"{self.unpacked}/bin:{os.environ['PATH']}",
            "PYTHONTZPATH": ":".join([f"{self.unpacked}/zones", *zoneinfo.TZPATH]),
        }

    @property
    def client(self) -> Client:
        plain = super().client
        return NamespaceClient(self.namespace, plain.port, plain.token) if self.namespace else plain

    def client_with(self, token_file: str) -> Client:
        """A client that sends a token of the archive."""
        client = self.client
        client.token = (self.unpacked / token_file).read_text().strip()
        return client

    def restore(self, *flags: str) -> None:
        """Replace the data directory with the backup of the release. The passphrase opens its cluster key."""
        shutil.rmtree(self.directory)
        passphrase = self.unpacked / "passphrase"
        passphrase.touch(mode=0o600)
        passphrase.write_bytes(self.release.backup.with_suffix(".passphrase").read_bytes())
        options = ("--passphrase-file", passphrase, "--no-mdns", "--yes", *flags)
        done = self.run_command("restore", self.release.backup, *options)
        assert done.returncode == 0, done


@contextmanager
def upgraded(release: Release, directory: Path, *, from_backup: bool = False) -> Iterator[UpgradedAgent]:
    """A ready agent on the data or the backup of a release."""
    with stopped_agents(release, directory, "data") as [agent]:
        if from_backup:
            agent.restore()
        agent.start()
        agent.wait_until_ready()
        yield agent


@contextmanager
def stopped_agents(release: Release, directory: Path, *names: str) -> Iterator[list[UpgradedAgent]]:
    """An agent for each of these data directories in the archive. They are killed when the block ends.

    Their clock starts at `release.restart_at`, so nothing in the data expires, whatever today's date is.
    """
    release.unpack_data(directory)
    for name in names:
        claim(directory / name, machine_id())
    _hide_container_engines(directory / "bin")
    offset_ns = int(datetime.fromisoformat(release.restart_at).timestamp()) * 10**9 - time.time_ns()
    (directory / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(offset_ns=offset_ns))
    with ExitStack() as stack:
        namespace = stack.enter_context(_namespace(directory.name)) if release.needs_namespace else ""
        agents = [UpgradedAgent(release, directory, namespace, name) for name in names]
        try:
            yield agents
        finally:
            for agent in agents:
                if agent.running:
                    agent.kill()


def output_of(agent: UpgradedAgent, execution: dict[str, Any]) -> str:
    response = agent.client("GET", f"/v1/executions/{quote(execution['job_name'])}/{execution['id']}/output")
    assert response.status == 200, response
    return response.body.decode()


def statuses_of(agent: UpgradedAgent, name: str) -> list[str]:
    return [one["status"] for one in agent.executions(name)]


def results_of(agent: UpgradedAgent, name: str) -> list[tuple[str, str]]:
    """The status of each execution, and its output if it has exited.

    The `output` of a record lacks whatever was copied over 2 s after the exit, as on a busy machine. The complete
    output gets it later, so wait for the expected results.
    """
    results = []
    for one in agent.executions(name):
        has_exited = one["status"] in {"success", "failed"}
        results.append((one["status"], output_of(agent, one) if has_exited else ""))
    return results


def assert_history_is_kept(agent: UpgradedAgent) -> None:
    """Assert that the times, exit codes, reasons and complete outputs of the recorded executions are unchanged."""
    recorded = agent.release.responses["executions"]
    with ThreadPoolExecutor(8) as pool:  # each request for the output of an offline machine waits for a timeout
        outputs = list(pool.map(partial(output_of, agent), recorded))
    found = [
        agent.call("GET", f"/v1/executions/{quote(one['job_name'])}/{one['id']}") | {"output": output}
        for one, output in zip(recorded, outputs, strict=True)
    ]
    assert known_part(found, recorded) == recorded


def recorded_export(unpacked: Path) -> Any:
    """The response to `/v1/export` that the archive records. Up to 0.8.0, its file is `jobs.json`."""
    file = unpacked / "export.json"
    return json.loads((file if file.exists() else unpacked / "jobs.json").read_bytes())


def export_without_lines(agent: UpgradedAgent) -> Any:
    """The response to `/v1/export`. Exactly the imported jobs must have the mark of a crontab line, which is removed
    for the releases that exported none."""
    jobs, imported = agent.call("GET", "/v1/export?all=true"), agent.call("GET", "/v1/export?source=crontab")
    for job in [job for job in jobs if job in imported and agent.release.protocol < R_098D0A8A.protocol]:
        del job["metadata"][CRONTAB_LINE]
        if not job["metadata"]:
            del job["metadata"]
    return jobs


def assert_health_is_kept(agent: UpgradedAgent, *names: str) -> None:
    """Assert that these jobs have the health that the archive records in `health.json`."""
    recorded = json.loads((agent.unpacked / "health.json").read_bytes())
    expected = {name: recorded[name] for name in names}
    current = {name: agent.call("GET", f"/v1/jobs/{quote(name)}")["health"] for name in names}
    kept = known_part(current, expected)
    assert kept == expected, {name: (kept[name], expected[name]) for name in names if kept[name] != expected[name]}


def assert_past_times_are_kept(agent: UpgradedAgent) -> None:
    """Assert that the times of `daily` in the data of af91f863 are done, without a record, partly done and failed."""
    recorded = json.loads((agent.unpacked / "times.json").read_bytes())
    times = agent.call("GET", "/v1/jobs/daily/times?since=2026-05-31T00:00:00Z&until=2026-06-04T00:00:00Z")
    assert known_part(times, recorded) == recorded


def assert_ephemeral_job_is_remembered(agent: UpgradedAgent) -> None:
    """Assert that `reminder`, which its success has deleted in af91f863, keeps its outcome and does not run again."""
    recorded = json.loads((agent.unpacked / "reminder.json").read_bytes())
    result = agent.client("GET", f"/v1/runs/{recorded['run_id']}/result")
    assert (result.status, result.json["error"]["outcome"]) == (404, "success")
    [warning] = agent.call("POST", "/v1/jobs", recorded["job"])["warnings"]
    assert ALREADY_RUN in warning
    agent.call("POST", "/v1/jobs/secret/run?wait=20")  # the scheduler has seen the job by now
    assert agent.executions("reminder") == []


def assert_pairings_are_kept(agent: UpgradedAgent) -> None:
    """Assert that the children pair their parents as the archive records in `pairing.json`."""
    pairing = json.loads((agent.unpacked / "pairing.json").read_bytes())
    assert {name: agent.call("GET", f"/v1/jobs/{name}")["pairing"] for name in pairing} == pairing


def assert_rounds_are_kept(agent: UpgradedAgent) -> None:
    """Assert that the children in the data of de51c23f pair their parents as before, and that the times of `dump` have
    their states. The pairing of `balance` depends on the stored time at which the job was enabled."""
    assert_pairings_are_kept(agent)
    recorded = json.loads((agent.unpacked / "times.json").read_bytes())
    times = agent.call("GET", "/v1/jobs/dump/times?since=2026-05-31T00:00:00Z&until=2026-06-04T00:00:00Z")
    assert known_part(times, recorded) == recorded


def assert_defaults_are_kept(agent: UpgradedAgent) -> None:
    """Assert that the jobs in the data of 07eb1c5e, which omit the defaults of that release, keep their meaning: their
    settings, their scheduled times in UTC, and the order of their parents."""
    recorded = json.loads((agent.unpacked / "jobs.json").read_bytes())
    keys = ("timezone", "tags", "concurrency", "umask", "pairing")
    for name, job in recorded.items():
        current = agent.call("GET", f"/v1/jobs/{name}")
        assert [current.get(key) for key in keys] == [job.get(key) for key in keys], name
    times = json.loads((agent.unpacked / "times.json").read_bytes())
    period = "since=2026-06-01T00:00:00Z&until=2026-06-08T00:00:00Z"
    assert known_part({name: agent.call("GET", f"/v1/jobs/{name}/times?{period}") for name in times}, times) == times


def successful_times(agent: UpgradedAgent, name: str) -> list[str]:
    """The logical time of each successful execution of a job."""
    return sorted(execution["logical_time"] for execution in agent.executions(name) if execution["status"] == "success")


def wait_for_successes(agent: UpgradedAgent, name: str, *times: str) -> None:
    """Wait until a job has succeeded once for each of these logical times, and for no other."""
    wait_for(lambda: successful_times(agent, name) == list(times), f"the runs of {name} for {times}", WAIT_SECONDS)


def device_status(voter: UpgradedAgent, sample: Release) -> int:
    """The HTTP status of a page requested with the cookie of the browser that the release remembered."""
    browser = voter.client
    browser.token = None
    return browser("GET", "/ui/jobs", headers={"Cookie": sample.responses["cookie"]}).status


def known_part(current: Any, recorded: Any) -> Any:
    """`current` without the keys that `recorded` lacks, because later builds may add fields to a response."""
    if isinstance(current, dict) and isinstance(recorded, dict) and recorded:
        return {key: known_part(current[key], value) for key, value in recorded.items() if key in current}
    if isinstance(current, list) and isinstance(recorded, list) and len(current) == len(recorded):
        return [known_part(*pair) for pair in zip(current, recorded, strict=True)]
    return current


def _hide_container_engines(programs: Path) -> None:
    """Keep the agents away from this machine's containers. An engine for which the archive has no stand-in fails."""
    programs.mkdir(exist_ok=True)
    for name in ENGINES:
        if not (programs / name).exists():
            (programs / name).symlink_to("/bin/false")


@contextmanager
def _namespace(name: str) -> Iterator[str]:
    """A network namespace that has only a loopback interface. Skips the test if there can be none."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        pytest.skip("a network namespace needs root and iproute2")
    if subprocess.run(["unshare", "--net", "true"], check=False).returncode != 0:
        pytest.skip("this system does not permit network namespaces")
    with closing(Network(name)) as network:
        network.add_bare("one")
        yield network.namespace("one")


def claim(data: Path, machine: str) -> None:
    """Write a machine ID and this path into node.json. An agent refuses the directory of another machine as a copy."""
    directory = DataDirectory(data, machine)
    node = directory._read()
    assert node is not None
    directory._replace(replace(node, place=directory._place()))
