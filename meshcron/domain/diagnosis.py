"""The diagnostic report that an agent sends to `meshcron doctor`, and the constants that both sides use."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal, get_args

from msgspec import Struct

TRY_DOCTOR = "Try: meshcron doctor"

PortState = Literal["open", "wrong_key", "silent", "refused", "timeout", "unreachable", "unknown_host", "failed"]
"""The result of a connection attempt, ordered from best to worst.

`silent`: the connection is accepted, but there is no response. `failed`: the cause is unknown.
"""

Subject = Literal["configuration", "disk", "key", "receivers", "jobs"]


class PortResult(Struct, frozen=True):
    """The result of a connection attempt to one port."""

    role: Literal["gate", "mesh", "pub"]
    port: int
    state: PortState


class AgentWarning(Struct, frozen=True):
    """A warning shown by `meshcron status`. `subject` names the check of `meshcron doctor` that also reports it."""

    subject: Subject
    text: str


class MachineReport(Struct, frozen=True, kw_only=True):
    """A member of the cluster, as the reporting agent sees it. A port that is not listed could not be checked."""

    id: str
    name: str
    own: bool = False
    online: bool = True
    sometimes_offline: bool = False
    voter: bool = False
    leader: bool = False
    version: str = ""
    addresses: tuple[str, ...] = ()
    clock_ahead_ms: int | None = None
    """How far the member's clock is ahead of the reporting agent's clock; None = the member is unreachable."""
    clock_error_ms: int = 0
    """How far the member's clock is ahead of the voters' median, if that exceeds the cluster's tolerance."""
    outbound: tuple[PortResult, ...] = ()
    """Connections from the reporting agent to this member."""
    inbound: tuple[PortResult, ...] = ()
    """Connections from this member to the reporting agent."""


class Diagnosis(Struct, frozen=True, kw_only=True):
    """The results of an agent's checks of its own health and network connections."""

    id: str
    name: str
    version: str
    fingerprint: str
    why_no_writes: str = ""
    warnings: tuple[AgentWarning, ...] = ()
    mdns: bool = True
    mdns_interfaces: tuple[str, ...] = ()
    join: tuple[tuple[str, int], ...] = ()
    clocks_agree: bool = True
    """False if no majority of the voters' clocks agree."""
    machines: tuple[MachineReport, ...] = ()
    """All members. Empty while the agent is in no cluster."""


def best_state(states: Iterable[PortState]) -> PortState:
    """Return the best of the connection results for a machine's addresses: only one address needs to work."""
    return min(states, key=get_args(PortState).index, default="unknown_host")


def tcp_ports(numbers: Sequence[int]) -> str:
    """Format port numbers as `TCP port 1` or `TCP ports 1, 2 and 3`."""
    *others, last = map(str, numbers)
    return f"TCP ports {', '.join(others)} and {last}" if others else f"TCP port {last}"
