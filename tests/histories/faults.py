"""The faults that are injected while the clients work. Clients reach every agent through each network fault."""

from __future__ import annotations

import random
import signal
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from typing import Literal, NamedTuple

from meshcron.domain.constants import GATE_PORT
from tests.histories.cluster import Cluster, address_of
from tests.netns.machines import Machine
from tests.netns.network import Way, between, both_ways, enter, run

HOLD_SECONDS = 4.0
"""How long a fault lasts, after the election that it causes."""

PROBE_SECONDS = 0.5
"""A connection that takes longer than this is blocked."""

CLOSED_PORTS = f"""
table inet closed {{
    chain input {{
        type filter hook input priority 0;
        iifname eth0 tcp dport {GATE_PORT}-{GATE_PORT + 2} drop
    }}
}}
"""
"""A firewall that drops all packets to the agent's three ports. The agent can still connect to others."""


@contextmanager
def kill(cluster: Cluster, victim: Machine) -> Iterator[None]:
    victim.kill()
    if victim.exit_code != -signal.SIGKILL:
        cluster.record_abort(victim)
    yield
    victim.launch()


@contextmanager
def stop(cluster: Cluster, victim: Machine) -> Iterator[None]:
    victim.stop()
    if victim.exit_code != 0:
        cluster.record_abort(victim)
    yield
    victim.launch()


@contextmanager
def freeze(cluster: Cluster, victim: Machine) -> Iterator[None]:
    victim.sleep()
    yield
    victim.wake()


def isolate(cluster: Cluster, victim: Machine) -> AbstractContextManager[None]:
    return _cut(cluster, victim, between([victim.name], _all_except(cluster, victim)))


def isolate_with_worker(cluster: Cluster, victim: Machine) -> AbstractContextManager[None]:
    """The worker still reaches the victim, and forwards requests to it."""
    minority = [victim.name, cluster.worker.name]
    return _cut(cluster, victim, between(minority, _all_except(cluster, victim, cluster.worker)))


def drop_incoming(cluster: Cluster, victim: Machine) -> AbstractContextManager[None]:
    return _cut(cluster, victim, {(name, victim.name) for name in _all_except(cluster, victim)})


def drop_outgoing(cluster: Cluster, victim: Machine) -> AbstractContextManager[None]:
    return _cut(cluster, victim, {(victim.name, name) for name in _all_except(cluster, victim)})


def cut_one_link(cluster: Cluster, victim: Machine) -> AbstractContextManager[None]:
    return _cut(cluster, victim, both_ways((victim.name, _peer_of(cluster, victim).name)))


@contextmanager
def close_ports(cluster: Cluster, victim: Machine) -> Iterator[None]:
    nft = (*cluster.lan.network.inside(victim.name), "nft")
    run(*nft, "-f", "-", stdin=CLOSED_PORTS)
    assert _is_blocked(cluster, victim), f"the ports of {victim.name} are still open"
    yield
    run(*nft, "delete table inet closed")


@contextmanager
def _cut(cluster: Cluster, victim: Machine, ways: set[Way]) -> Iterator[None]:
    cluster.lan.network.cut(ways)
    assert _is_blocked(cluster, victim), f"{victim.name} is not cut off"
    yield
    cluster.lan.network.heal()


def _all_except(cluster: Cluster, *machines: Machine) -> list[str]:
    """The names of the other machines, including that of etcd."""
    return cluster.lan.majority_side(cluster.lan.others(*machines))


def _peer_of(cluster: Cluster, victim: Machine) -> Machine:
    """The voter that every network fault separates from the victim."""
    return next(voter for voter in cluster.voters if voter is not victim)


def _is_blocked(cluster: Cluster, victim: Machine) -> bool:
    """Whether a connection from the victim's peer to the victim gets no response."""
    namespace = cluster.lan.network.namespace(_peer_of(cluster, victim).name)
    with ThreadPoolExecutor(1, initializer=enter, initargs=(namespace,)) as inside:
        probe = inside.submit(socket.socket).result()
    with probe:
        probe.settimeout(PROBE_SECONDS)
        try:
            probe.connect((address_of(victim.name), GATE_PORT))
        except OSError as error:
            return isinstance(error, TimeoutError)
    return False


class Fault(NamedTuple):
    hold: Callable[[Cluster, Machine], AbstractContextManager[None]]
    role: Literal["leader", "follower", "worker"]
    causes_election: bool = False

    @property
    def name(self) -> str:
        return f"{self.hold.__name__.replace('_', ' ')}: {self.role}"


FAULTS = (
    Fault(kill, "leader", causes_election=True),
    Fault(stop, "leader", causes_election=True),
    Fault(freeze, "leader", causes_election=True),
    Fault(isolate, "leader", causes_election=True),
    Fault(isolate_with_worker, "leader", causes_election=True),
    Fault(drop_incoming, "leader", causes_election=True),
    Fault(drop_outgoing, "leader", causes_election=True),
    Fault(close_ports, "leader"),
    Fault(cut_one_link, "leader"),
    Fault(kill, "follower"),
    Fault(freeze, "follower"),
    Fault(isolate, "follower"),
    Fault(drop_incoming, "follower"),
    Fault(isolate, "worker"),
)


class Injection(NamedTuple):
    """A fault, and the time for which it held."""

    fault: str
    victim: str
    begin_ns: int
    end_ns: int

    @property
    def is_kill(self) -> bool:
        return self.fault.startswith(kill.__name__)


def inject(cluster: Cluster, fault: Fault, choices: random.Random) -> Injection:
    """Hold a fault, and then wait until the cluster has recovered."""
    leader = cluster.leader()
    follower = choices.choice([voter for voter in cluster.voters if voter is not leader])
    victim = {"leader": leader, "follower": follower, "worker": cluster.worker}[fault.role]
    begin_ns = time.monotonic_ns()
    with fault.hold(cluster, victim):
        if fault.causes_election:
            cluster.leader(without=victim)
        time.sleep(HOLD_SECONDS)
        end_ns = time.monotonic_ns()
    cluster.wait_until_recovered()
    return Injection(fault.name, victim.name, begin_ns, end_ns)
