"""Runs `meshcron up` on the machines of a test network. The agents share only the cluster key."""

from __future__ import annotations

import http.client
import json
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from prometheus_client.parser import text_string_to_metric_families

from meshcron.runtime.credentials import new_key
from tests import internal_errors
from tests.etcd import Etcd
from tests.integration.agent.real_agent import START_SECONDS, environment, wait_for
from tests.integration.mesh.real_cluster import ETCD_MEMBERS
from tests.ledgers import EMBEDDED, ETCD
from tests.netns.network import Network, connection

REAL_LEASE = "tests.real_lease"

ETCD_MACHINE, ETCD_ADDRESS = "etcd", "10.77.0.250"
"""On the etcd ledger, this extra machine runs all members of etcd."""

RESPONSE_SECONDS = 10.0
"""The HTTP timeout. It exceeds the 5 s after which an agent gives up a write without a majority."""

STOPPED_SECONDS = 20.0
"""The timeout for a graceful stop, in which an agent hands over its runs and its leadership."""

FORMED_SECONDS = 30.0
"""The timeout for forming a cluster. Three agents are members within 3 s, and vote within 15 s even with the real
timers."""

NOTICED_SECONDS = 5.0
"""For this long after an address changes, agents may report a healthy cluster over connections that are already dead.
They learn the new address earlier, by mDNS."""

NO_CLUSTER: dict[str, Any] = {
    "cluster": "",
    "leader": "",
    "term": 0,
    "voters": 0,
    "members": 0,
    "alive": 0,
    "failed": 0,
}
"""The result of `mesh()` for an agent that responds with 503 because it is not in a cluster yet."""


class HttpResponse(NamedTuple):
    status: int
    json: Any


class Inside(http.client.HTTPConnection):
    """An HTTP connection to the loopback interface of a namespace."""

    def __init__(self, namespace: str, port: int) -> None:
        super().__init__("127.0.0.1", port)
        self._namespace = namespace

    def connect(self) -> None:
        self.sock = connection(self._namespace, self.port, RESPONSE_SECONDS)


class Machine:
    """An agent in its own network namespace, with the default ports and only its name and key configured."""

    def __init__(self, network: Network, name: str, directory: Path, key: str) -> None:
        self.name = name
        self.directory = directory / name
        self._network = network
        self._key = key
        self._log = internal_errors.watch(directory / f"{name}.log")
        self._process: subprocess.Popen[bytes] | None = None
        self.module = REAL_LEASE
        """The module to run as the agent."""
        self.flags: Sequence[str] = ()
        """The flags for every start."""
        self.build: dict[str, str] = {}
        """The environment variables that select a release, from `Release.unpack_sources`."""

    @property
    def running(self) -> bool:
        """Whether the agent's process is running."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The process id of the agent's last start."""
        assert self._process is not None
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """The exit code of the agent's last start, the negative number of a signal, or None while it runs."""
        assert self._process is not None
        return self._process.poll()

    @property
    def log(self) -> str:
        """The agent's output, over all its starts."""
        return self._log.read_text()

    def launch(self, *flags: str, before: Sequence[str] = ()) -> None:
        """Start the agent, with `before` as a prefix of its command line. The agent dies with the test process."""
        (self.directory / "agent.json").unlink(missing_ok=True)
        up = (sys.executable, "-m", self.module, "up", "--data-dir", str(self.directory), "--name", self.name)
        args = [*self._network.inside(self.name), *before, *up, "--http", "127.0.0.1:0", *self.flags, *flags]
        variables = environment(MESHCRON_KEY=self._key, **self.build)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(args, env=variables, stdout=log, stderr=log)

    def command(self, *args: str, exit_code: int = 0) -> str:
        """Run a meshcron command on this machine, check its exit code, and return its output."""
        done = self.run(sys.executable, "-m", "meshcron", *args, "--data-dir", str(self.directory))
        assert done.returncode == exit_code, done
        return done.stdout

    def run(self, *args: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a program on this machine, with more environment variables."""
        inside, env = [*self._network.inside(self.name), *args], environment(**variables)
        return subprocess.run(inside, env=env, capture_output=True, text=True, check=False, timeout=60)

    def wait(self) -> None:
        """Wait until the agent has started and written agent.json."""
        record = self.directory / "agent.json"
        wait_for(lambda: not self.running or record.exists(), f"the start of {self.name}", START_SECONDS)
        assert self.running, self.log

    def kill(self) -> None:
        """Kill the agent with SIGKILL."""
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL)
            self._process.wait()

    def stop(self) -> None:
        """Send TERM as systemd does, and wait for the agent to exit."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        self._process.wait(STOPPED_SECONDS)

    def sleep(self) -> None:
        """Pause the agent until `wake`."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def wake(self) -> None:
        """Resume the agent."""
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    def ask(self, method: str, path: str, body: object = None) -> HttpResponse:
        """Send an API request from inside this machine, with its local token. Raises OSError."""
        status, content = self._ask(method, path, None if body is None else json.dumps(body))
        return HttpResponse(status, json.loads(content))

    def metrics(self) -> dict[tuple[str, ...], float]:
        """The agent's metrics, by name and label values."""
        status, content = self._ask("GET", "/metrics")
        assert status == 200, content
        families = text_string_to_metric_families(content.decode())
        return {(each.name, *each.labels.values()): each.value for one in families for each in one.samples}

    def _ask(self, method: str, path: str, body: str | None = None) -> tuple[int, bytes]:
        response, content = self.request(method, path, body)
        return response.status, content

    def request(
        self, method: str, path: str, body: str | None = None, headers: Mapping[str, str] | None = None
    ) -> tuple[http.client.HTTPResponse, bytes]:
        """Like `ask`, but with more headers. Returns the response and its raw body."""
        port = urlsplit(json.loads((self.directory / "agent.json").read_text())["url"]).port
        assert port is not None
        token = (self.directory / "local.token").read_text().strip()
        queried = Inside(self._network.namespace(self.name), port)
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json", **(headers or {})}
        try:
            queried.request(method, path, body, headers)
            response = queried.getresponse()
            return response, response.read()
        finally:
            queried.close()

    def mesh(self) -> dict[str, Any]:
        """Returns the agent's view of the cluster: leader, term, members, voters and so on."""
        response = self.ask("GET", "/v1/")
        if response.status == 503:
            return dict(NO_CLUSTER)
        assert response.status == 200, response
        mesh: dict[str, Any] = response.json["mesh"]
        return mesh

    def executions(self, job: str) -> list[dict[str, Any]]:
        """Returns the recorded executions of a job."""
        response = self.ask("GET", f"/v1/executions/{job}?_start=0&_end=5000")
        assert response.status == 200, response
        found: list[dict[str, Any]] = response.json
        return found


class Lan:
    """A network of machines `a`, `b`, `c` and so on, with addresses from 10.77.0.1 and one cluster key. `close` removes
    them all."""

    def __init__(
        self, name: str, directory: Path, count: int, module: str = REAL_LEASE, ledger: str = EMBEDDED
    ) -> None:
        """`module` is the module that all machines run as their agent."""
        self._module = module
        self.network = Network(name)
        self.key = new_key().text
        self._directory = directory
        self._count = count
        self.machines: list[Machine] = []
        self.etcd: Etcd | None = None
        if ledger == ETCD:
            self.etcd = Etcd(
                directory / "etcd", ETCD_MEMBERS, host=ETCD_ADDRESS, before=self.network.inside(ETCD_MACHINE)
            )

    def start(self) -> None:
        """Create the network and start all agents at once."""
        self.network.start()
        if self.etcd:
            self.network.add(ETCD_MACHINE, ETCD_ADDRESS)
            self.etcd.start()
        for number in range(1, self._count + 1):
            self.add("abcdefgh"[number - 1], f"10.77.0.{number}", self.key).launch()

    def add(self, name: str, address: str, key: str) -> Machine:
        """Add a machine with a network card, without starting its agent."""
        machine = self.add_bare(name, key)
        self.network.plug(name, address)
        return machine

    def add_bare(self, name: str, key: str | None = None) -> Machine:
        """Add a machine without a network card. `key` defaults to the network's key; "" means no key."""
        self.network.add_bare(name)
        machine = Machine(self.network, name, self._directory, self.key if key is None else key)
        machine.module = self._module
        machine.flags = ("--ledger", self.etcd.url()) if self.etcd else ()
        self.machines.append(machine)
        return machine

    def close(self) -> None:
        for machine in self.machines:
            machine.kill()
        if self.etcd:
            self.etcd.kill()
        self.network.close()

    def majority_side(self, machines: Iterable[Machine]) -> list[str]:
        """The names of these machines, and of etcd's machine. On etcd, the side that reaches it is the majority."""
        return [*(one.name for one in machines), *([ETCD_MACHINE] if self.etcd else [])]

    def logs(self) -> str:
        """Returns the logs of all agents."""
        return "\n".join(f"--- {one.name}\n{one.log}" for one in self.machines)

    def whole(self, machines: Iterable[Machine], voters: int) -> bool:
        """Whether these agents agree on one leader and on the number of voters, and see each other as alive."""
        try:
            seen = [one.mesh() for one in machines]
        except OSError:  # an agent that meets an older cluster restarts to join it
            return False
        views = {(mesh["cluster"], mesh["leader"], mesh["term"], mesh["voters"]) for mesh in seen}
        agreed = len(views) == 1 and bool(seen[0]["leader"]) and seen[0]["voters"] == voters
        return agreed and all(mesh["alive"] == mesh["members"] == len(seen) for mesh in seen)

    def wait_until_whole(self, voters: int, seconds: float = FORMED_SECONDS) -> None:
        """Wait until all machines are `whole`. On a timeout, fail with each agent's view and log."""
        for machine in self.machines:
            machine.wait()
        try:
            wait_for(lambda: self.whole(self.machines, voters), "one whole cluster", seconds)
        except AssertionError as error:
            raise AssertionError(f"{error}: {[one.mesh() for one in self.machines]}\n{self.logs()}") from None

    def term(self, machines: Iterable[Machine] = ()) -> int:
        """The highest term that these (or all) agents know. Each election raises it by at least one."""
        return max(int(one.mesh()["term"]) for one in machines or self.machines)

    def leader(self, machines: Iterable[Machine] = ()) -> Machine:
        """Wait until these (or all) agents agree on a leader, and return it."""
        queried = list(machines) or self.machines

        def agreed() -> str:
            names = {str(one.mesh()["leader"]) for one in queried}
            return names.pop() if len(names) == 1 else ""

        name = wait_for(agreed, "one leader of all")
        return next(one for one in self.machines if one.name == name)

    def others(self, *without: Machine) -> list[Machine]:
        """All machines except these."""
        return [one for one in self.machines if one not in without]


@contextmanager
def formed(name: str, directory: Path, voters: int, module: str = REAL_LEASE, ledger: str = EMBEDDED) -> Iterator[Lan]:
    """A network with a formed cluster of `voters` machines, which is removed when the block ends."""
    lan = Lan(name, directory, voters, module, ledger)
    try:
        lan.start()
        lan.wait_until_whole(voters)
        yield lan
    finally:
        lan.close()
