"""The cluster whose histories are recorded: three voters and a worker, each in a network namespace."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.integration.agent.real_agent import wait_for
from tests.netns.machines import Lan, Machine

VOTERS = ("a", "b", "c")
WORKER = "worker"

HTTP_PORT = 8080
"""A fixed port, so that clients find an agent after its restart."""

COMMON_FLAGS = ("--http", f"127.0.0.1:{HTTP_PORT}", "--tag", "pool=all")

ONE_MACHINE = {"pool": "all:1"}
"""The tags of a job that runs on any one machine."""

RECOVERY_SECONDS = 120.0
"""The timeout for a start, an election, or the recovery from a fault. It allows for a busy machine."""


def address_of(name: str) -> str:
    return f"10.77.0.{(*VOTERS, WORKER).index(name) + 1}"


class Cluster:
    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        self.voters: list[Machine] = []
        self.token = ""
        """The token of all clients. An idempotency key belongs to a token, so the agents' local tokens would not do."""
        self.aborts: list[str] = []
        """A description of each exit of an agent that no fault has asked for."""

    def start(self) -> None:
        self.lan.start()
        self.voters = [self._add(name) for name in VOTERS]
        for voter in self.voters:
            voter.launch()
        self.wait_until_recovered()
        self.worker = self._add(WORKER)
        self.worker.flags = (*COMMON_FLAGS, "--voter", "never")  # a worker does not connect to etcd
        self.worker.launch()
        self.wait_until_recovered()
        created = wait_for(self._create_token, "a token", RECOVERY_SECONDS)
        self.token = created["token"]
        wait_for(lambda: all(_has_token(voter, created["id"]) for voter in self.voters), "the token on all replicas")

    def _add(self, name: str) -> Machine:
        machine = self.lan.add(name, address_of(name), self.lan.key)
        machine.flags = (*machine.flags, *COMMON_FLAGS)
        return machine

    def _create_token(self) -> dict[str, str] | None:
        response = self.leader().ask("POST", "/v1/tokens", {"name": "clients", "role": "admin"})
        return response.json if response.status < 300 else None

    def leader(self, without: Machine | None = None) -> Machine:
        """Wait until a voter, other than `without`, says that it is the leader. Returns that voter."""
        candidates = [voter for voter in self.voters if voter is not without]
        return wait_for(lambda: next(filter(_is_leader, candidates), None), "a leader", RECOVERY_SECONDS)

    def wait_until_recovered(self) -> None:
        """Wait until all agents agree on a leader. An agent that has aborted is started again, as systemd would do."""

        def is_recovered() -> bool:
            for machine in self.lan.machines:
                if not machine.running:
                    self.record_abort(machine)
                    machine.launch()
            return self.lan.whole(self.lan.machines, len(VOTERS))

        wait_for(is_recovered, f"the recovery of the cluster; aborts so far: {self.aborts}", RECOVERY_SECONDS)

    def record_abort(self, machine: Machine) -> None:
        self.aborts.append(f"{machine.name} exited with {machine.exit_code}: {machine.log.splitlines()[-3:]}")


def _has_token(voter: Machine, token_id: str) -> bool:
    return any(token["id"] == token_id for token in voter.ask("GET", "/v1/tokens").json)


def _is_leader(voter: Machine) -> bool:
    try:
        return bool(voter.mesh()["leader"] == voter.name)
    except OSError:
        return False


@contextmanager
def running_cluster(directory: Path, ledger: str) -> Iterator[Cluster]:
    """A formed cluster, which is removed when the block ends. Its data and logs stay in `directory`."""
    with closing(Lan("histories", directory, count=0, ledger=ledger)) as lan:
        cluster = Cluster(lan)
        cluster.start()
        yield cluster
