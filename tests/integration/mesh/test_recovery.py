"""`recover` in a cluster without mDNS, whose machines were invited and so have no `join` setting."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron import config_loader
from meshcron.formats.invitation_code import parse_code
from meshcron.runtime.invitations import newcomer
from meshcron.runtime.recovery import voter_note
from tests.integration.agent.real_agent import RealAgent, meshcron, reserved_ports, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, SHORT_TIMERS
from tests.ports import HERE, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.named]


class Home:
    """Agents that keep their ports across restarts. The first one invites the others."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.agents: list[RealAgent] = []

    def add(self, name: str, *flags: str) -> RealAgent:
        gate, mesh, pub = map(str, free_ports([HERE], 3))
        ports = ("--gate-port", gate, "--mesh-port", mesh, "--pub-port", pub)
        agent = RealAgent(self.directory / name, "--name", name, "--tag", f"host={name}", *ports, *flags)
        agent.module = SHORT_TIMERS
        if self.agents:
            code = parse_code(self.agents[0].call("POST", "/v1/invitations", {})["code"])
            newcomer.accept(config_loader.load({"data_dir": str(agent.directory), "name": name}, {}, []), {}, code)
        self.agents.append(agent)
        agent.start()
        return agent

    def three_voters(self) -> list[RealAgent]:
        voters = [self.add(name) for name in ("n1", "n2", "n3")]
        wait_for(lambda: all(len(voter_note.gates(one.directory)) == 2 for one in voters), "three voters", FORM_SECONDS)
        return voters


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Home]:
    made = Home(tmp_path)
    yield made
    for agent in made.agents:
        if agent.running:
            agent.kill()


def recover(agent: RealAgent, code: int) -> str:
    done = meshcron("recover", "--data-dir", agent.directory, "--no-mdns")
    assert done.returncode == code, done
    return done.stdout + done.stderr


def wait_for_jobs(agent: RealAgent, *names: str) -> None:
    def has_jobs() -> bool:
        try:
            return agent.jobs() == list(names)
        except OSError, AssertionError:  # it is starting over with a new identity
            return False

    wait_for(has_jobs, f"the jobs {names} on {agent.directory.name}", FORM_SECONDS)


def add_job(agent: RealAgent, name: str) -> None:
    """Add a job as soon as the cluster has a leader."""
    job = {"name": name, "schedule": "@manually", "command": "true"}
    wait_for(lambda: agent.client("POST", "/v1/jobs", job).status in (200, 201), "a leader")


def test_recover_is_refused_while_a_majority_is_running(home: Home) -> None:
    n1, n2, _ = home.three_voters()
    n1.stop()
    add_job(n2, "new")
    assert "is the leader: nothing is lost" in recover(n1, code=1)
    n1.start()
    wait_for_jobs(n1, "new")


def test_recover_is_refused_while_a_majority_runs_with_a_rotated_key(home: Home) -> None:
    n1, n2, n3 = home.three_voters()
    n1.stop()
    add_job(n2, "new")
    meshcron("key", "rotate", "--yes", "--data-dir", n2.directory)
    old = (n1.directory / "cluster.key").read_text()
    wait_for(lambda: all((one.directory / "cluster.key").read_text() != old for one in (n2, n3)), "the new key")
    assert "the same cluster with a new key" in recover(n1, code=1)


def test_a_voter_that_was_down_during_the_recover_command_rejoins_the_cluster(home: Home) -> None:
    """All three voters die, and `meshcron recover` is run on one of them. A second voter returns only after the
    recovered agent has forgotten its address. It must therefore make contact by itself."""
    n1, n2, n3 = home.three_voters()
    for agent in (n3, n2, n1):
        agent.kill()
    assert "not reached: n2, n3" in recover(n1, code=0)
    n1.start()
    add_job(n1, "new")
    wait_for(lambda: not voter_note.gates(n1.directory), "the end of the old addresses")
    n1.stop()
    n1.start()
    n2.start()
    wait_for_jobs(n2, "new")


@pytest.mark.parametrize("fault", ["damaged", "moved"])
def test_a_voter_rejoins_after_discarding_a_database_that_was_damaged_or_copied(home: Home, fault: str) -> None:
    """The voter restarts on different ports, which the other agents do not know, so it must contact them itself."""
    n1, n2, _ = home.three_voters()
    n1.stop()
    add_job(n2, "new")
    if fault == "damaged":
        (n1.directory / "database").write_bytes(bytes(100_000))
    else:
        n1.directory = shutil.copytree(n1.directory, home.directory / "moved")
        n1.flags += ("--adopt-data-dir",)
    n1.start(*reserved_ports())
    wait_for_jobs(n1, "new")


def test_a_worker_starts_all_runs_after_the_recovery_of_an_outdated_replica(home: Home) -> None:
    """The worker remembers the IDs of ten runs that the recovered replica has missed. New runs get higher IDs, so the
    worker does not ignore them as duplicates."""
    voter, replica, worker = home.add("voter"), home.add("replica"), home.add("worker", "--voter", "never")
    voter.add("job", tags={"host": "worker"}, concurrency="forbid")
    wait_for_jobs(replica, "job")
    wait_for(lambda: voter_note.gates(replica.directory), "the voter's address")
    replica.stop()

    def ten_runs(agent: RealAgent) -> list[int]:
        for _ in range(10):
            agent.call("POST", "/v1/jobs/job/run?wait=5")
        records = agent.executions("job")
        assert [one["status"] for one in records] == ["success"] * 10
        return [int(one["run_id"].partition("-m")[2]) for one in records]

    lost = ten_runs(voter)
    voter.kill()
    recover(replica, code=0)
    replica.start("--join", f"{HERE}:{worker.record['gate_port']}")

    def sees_worker() -> bool:
        return {one["Name"]: one["statusText"] for one in replica.call("GET", "/v1/members")}["worker"] == "alive"

    wait_for(lambda: "this agent stays in it" in worker.log and sees_worker(), "the worker", FORM_SECONDS)
    assert min(ten_runs(replica)) > max(lost)
