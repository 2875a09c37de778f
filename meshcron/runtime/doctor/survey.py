"""The checks of `meshcron doctor` that do not need a running agent: the network, the ports and the disk."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
lazy import asyncio

from msgspec import Struct
from msgspec.structs import replace
lazy import psutil

from meshcron.config import Config
from meshcron.domain.diagnosis import Diagnosis, PortState
from meshcron.errors import Diagnostic
from meshcron.net.keys import GATE, GATE_CLIENT, ClusterKey
from meshcron.runtime.processes.host.disk import DataDisk
lazy from meshcron.net.interfaces import interface_addresses
lazy from meshcron.net.probe import probe
lazy from meshcron.runtime.logs import configure_logs
lazy from meshcron.runtime.recovery import clones
lazy from meshcron.runtime.recovery.survivors import LOOK_SECONDS

GATES_MAX = 100
"""Maximum number of announced agents to probe, since any host on the network can forge announcements."""


class Neighbor(Struct, frozen=True):
    """Another agent's address and join port, and the result of probing that port.

    The agent is either listed in `join`, or announces our cluster key by mDNS.
    """

    id: str
    """The agent's node ID, or "" if the address comes from `join`."""
    hosts: tuple[str, ...]
    port: int
    state: PortState


class Survey(Struct, frozen=True, kw_only=True):
    """The agents that this machine finds on the network."""

    neighbors: tuple[Neighbor, ...] = ()
    strangers: tuple[str, ...] = ()
    """The addresses of agents that announce another cluster key."""
    hears_itself: bool = False
    """Whether this machine's own agent was discovered by mDNS."""
    has_interface: bool = True
    clone_warning: Diagnostic = Diagnostic()
    """Set if another agent responds with the node ID of this machine's agent."""


def run_survey(
    key: ClusterKey,
    report: Diagnosis | None,
    data_dir: Path,
    join: Sequence[tuple[str, int]],
    interfaces: Sequence[str] | None,
) -> Survey:
    """Find other agents by mDNS and at the `join` addresses, and test whether their join ports are reachable.

    `report` is from the agent of `data_dir`, if it runs. `interfaces` are the mDNS interfaces (None = no mDNS).
    From this call on, the process logs only errors.
    """
    if interfaces is None and not join:
        return Survey(has_interface=False)
    configure_logs("error", "text")  # the findings already cover the warnings
    own = [
        at
        for machine in (report.machines if report else ())
        if machine.own
        for at in clones.own_gates(data_dir, machine.addresses)
    ]
    survey = asyncio.run(_probe_network(key, report.id if report else "", own, join, interfaces))
    # All machines may share one `join` list. That our own agent accepts our key proves nothing.
    own_joins = clones.own_gates(data_dir, [host for host, _ in join]) if report else []
    itself = {Neighbor("", (host,), port, "open") for host, port in own_joins}
    return replace(survey, neighbors=tuple(neighbor for neighbor in survey.neighbors if neighbor not in itself))


async def _probe_network(
    key: ClusterKey,
    own_id: str,
    own: list[tuple[str, int]],
    join: Sequence[tuple[str, int]],
    interfaces: Sequence[str] | None,
) -> Survey:
    addresses = [] if interfaces is None else interface_addresses(interfaces)
    announced, strangers = await _browse(key, addresses) if addresses else ({}, [])
    gates = [(node_id, tuple(hosts), port) for (node_id, port), hosts in announced.items() if node_id != own_id]
    gates = [*sorted(gates)[:GATES_MAX], *(("", (host,), port) for host, port in join)]
    pair, gate_key = key.curve_pair(GATE_CLIENT), key.curve_pair(GATE).public
    same_id = [(host, port) for (node_id, port), hosts in announced.items() if node_id == own_id for host in hosts]
    states, cloned = await asyncio.gather(
        asyncio.gather(*(probe(hosts, port, pair, gate_key) for _, hosts, port in gates)),
        clones.find(key, own_id, own, [*same_id[:GATES_MAX], *join]),
    )
    return Survey(
        neighbors=tuple(Neighbor(*gate, state) for gate, state in zip(gates, states, strict=True)),
        strangers=tuple(stranger for stranger in strangers if stranger not in addresses),
        hears_itself=any(node_id == own_id for node_id, _ in announced),
        has_interface=bool(addresses),
        clone_warning=Diagnostic(clones.describe(cloned), clones.REMEDY) if cloned else Diagnostic(),
    )


async def _browse(key: ClusterKey, addresses: list[str]) -> tuple[dict[tuple[str, int], list[str]], list[str]]:
    """Discover running agents by mDNS, and return them in two groups.

    The first maps (node ID, join port) to the hosts of each agent that has our cluster key. The second lists the hosts
    of agents with other keys.
    """
    from meshcron.net.discovery import Discovery  # noqa: PLC0415 - zeroconf takes 5 MiB

    announced: dict[tuple[str, int], list[str]] = {}
    discovery = Discovery(
        fingerprint=key.fingerprint,
        node_id="",
        incarnation=0,
        gate_port=0,
        addresses=addresses,
        found=lambda node_id, host, port: announced.setdefault((node_id, port), []).append(host),
    )
    await discovery.start()
    await asyncio.sleep(LOOK_SECONDS)
    strangers = discovery.strangers
    await discovery.close()
    return announced, strangers


class PortConflict(Struct, frozen=True):
    """A port on which the agent could not listen."""

    key: str
    """The configuration key to change."""
    why: str


def port_conflicts(config: Config) -> Iterator[PortConflict]:
    """Try to bind each of the agent's ports, and yield the failures. The agent must be stopped."""
    ports = {"gate_port": config.gate_port, "mesh_port": config.mesh_port, "pub_port": config.pub_port}
    places = {name: (config.bind, port) for name, port in ports.items()}
    for name, (host, port) in (
        places | {name: (address.host, address.port) for name, address in config.listeners.items()}
    ).items():
        try:
            _bind("0.0.0.0" if host == "::" else host, port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                yield PortConflict(name, f"TCP port {port} ({name}) is in use by {_listener(port)}")
            elif error.errno != errno.EADDRNOTAVAIL:  # the agent waits for an absent address
                yield PortConflict(name, f"the agent cannot listen on {host}, TCP port {port}: {error.strerror}")


def _bind(host: str, port: int) -> None:
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as test_socket:
        test_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        test_socket.bind((host, port))


def _listener(port: int) -> str:
    with suppress(psutil.Error, OSError):
        for connection in psutil.net_connections("tcp"):
            if (
                connection.status == psutil.CONN_LISTEN
                and connection.laddr
                and connection.laddr.port == port
                and connection.pid
            ):
                return f"{psutil.Process(connection.pid).name()} (pid {connection.pid})"
    return "another process"


def disk_warning(data_dir: Path) -> Diagnostic:
    """Return the disk space warning for a data directory, which need not exist yet."""
    directory = data_dir.absolute()
    with suppress(OSError):
        directory = next(path for path in (directory, *directory.parents) if path.exists())
    return DataDisk(directory).warning()
