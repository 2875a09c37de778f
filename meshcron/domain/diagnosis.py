"""The diagnostic report that an agent sends to `meshcron doctor`, and the constants that both sides use."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, get_args

from msgspec import Struct

from meshcron.errors import Diagnostic

TRY_DOCTOR = "Try: meshcron doctor"

BROKEN_LINK = "these voters have no connection with each other"
"""The start of the warning about two such voters. It must not change: `doctor` of other versions looks for it."""

SEARCHING = "this agent is looking for"
"""In every version, `why_no_writes` begins with this while no member has admitted or refused the agent."""

SLOW_LINK_REMEDY = 'on a slow link, set timing = "slow" on every machine'

STAYS_A_WORKER = Diagnostic(
    'a worker stays a worker, whatever its setting "voter" says now',
    'run "meshcron members rm NAME" on another machine, then "meshcron uninstall" and "meshcron install" on this one',
)
"""The cluster cannot tell whether a worker has the cluster key, which a voter needs. A join proves that."""

QUOTA_WARNING_PERCENT = 70
"""The use of etcd's quota that causes a warning. At one run a second, the rest of the default 2 GiB lasts a week."""

COMPACT_ETCD = 'etcd must compact its history: start it with --auto-compaction-retention=1h, then run "etcdctl defrag"'

PortState = Literal["open", "wrong_key", "silent", "refused", "timeout", "unreachable", "unknown_host", "failed"]
"""The result of a connection attempt, ordered from best to worst.

`silent`: the connection is accepted, but the handshake times out. `failed`: the cause is unknown.
"""

Subject = Literal["configuration", "disk", "key", "clocks", "ledger", "receivers", "jobs"]


class PortResult(Struct, frozen=True):
    """The result of a connection attempt to one port."""

    role: Literal["gate", "mesh", "pub"]
    port: int
    state: PortState


class AgentWarning(Struct, frozen=True):
    """A warning shown by `meshcron status`. `subject` names the check of `meshcron doctor` that also reports it."""

    subject: Subject
    text: str
    remedy: str = ""

    def __str__(self) -> str:
        return str(Diagnostic(self.text, self.remedy))


class EtcdEndpoint(Struct, frozen=True, kw_only=True):
    """The state of one of the etcd members that the `ledger` setting lists."""

    address: str
    problem: str = ""
    """Why this agent cannot use the member; "" if it is healthy."""
    version: str = ""
    size_bytes: int = 0
    """The size of its database file, which is what counts toward the quota; 0 = unknown."""
    quota_bytes: int = 0
    """0 = unknown or unlimited."""

    @property
    def used_percent(self) -> int | None:
        """How much of the quota is used, rounded down; None if that is unknown."""
        return 100 * self.size_bytes // self.quota_bytes if self.size_bytes and self.quota_bytes else None


class EtcdHealth(Struct, frozen=True, kw_only=True):
    """The result of an agent's latest check of etcd."""

    url: str
    problem: str = ""
    """Why this agent cannot write to etcd, then a semicolon and the remedy; "" if it can."""
    warning: str = ""
    """Something that is wrong with etcd although the cluster has a leader, in the same form; "" if there is nothing."""
    quota_exceeded: bool = False
    endpoints: tuple[EtcdEndpoint, ...] = ()
    """Empty until the first check is complete."""

    @property
    def fullest(self) -> EtcdEndpoint | None:
        """The member that is closest to its quota. If one member reaches it, all of etcd refuses writes."""
        known = [endpoint for endpoint in self.endpoints if endpoint.used_percent is not None]
        return max(known, key=lambda endpoint: endpoint.size_bytes / endpoint.quota_bytes, default=None)

    def summary(self) -> str:
        """For example `3 of 3 endpoints healthy, 12% of the quota used`."""
        if not self.endpoints:
            return "not checked yet"
        healthy, total = sum(not endpoint.problem for endpoint in self.endpoints), len(self.endpoints)
        used = f", {self.fullest.used_percent}% of the quota used" if self.fullest else ""
        quota = ", quota exceeded" if self.quota_exceeded else used
        return f"{healthy} of {total} endpoint{'s' * (total != 1)} healthy{quota}"

    def warnings(self) -> Iterator[str]:
        """Yield the problem if there is one. Otherwise yield the conditions that may lead to one."""
        if self.problem:
            yield self.problem
            return
        if self.warning:
            yield self.warning
        for endpoint in self.endpoints:
            if endpoint.problem:
                yield (
                    f"etcd at {endpoint.address} is unavailable: {endpoint.problem}; "
                    "repair that member, or correct ledger"
                )
        if (fullest := self.fullest) and (fullest.used_percent or 0) >= QUOTA_WARNING_PERCENT:
            yield (
                f"etcd at {fullest.address} uses {fullest.used_percent}% of its quota, and only standalone jobs start "
                f"once it is full; {COMPACT_ETCD}"
            )


class MachineReport(Struct, frozen=True, kw_only=True):
    """A member of the cluster, as the reporting agent sees it. A port that is not listed could not be checked."""

    id: str
    name: str
    own: bool = False
    online: bool = True
    sometimes_offline: bool = False
    voter: bool = False
    can_vote: bool = True
    """False for a worker, which can never become a voter or the leader."""
    leader: bool = False
    version: str = ""
    protocol: int = 0
    """The highest protocol version that it supports; 0 = unknown."""
    refused: bool = False
    """True if the cluster has refused it, because its version is too old."""
    closed: bool = False
    """True if it has no vote, and the latest leader reached it only through its own connections."""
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
    ledger: str = "embedded"
    etcd: EtcdHealth | None = None
    """None unless this agent connects to etcd."""
    held_back: str = ""
    """The warning about the machines that keep the cluster from completing an upgrade, or ""."""
    held_back_remedy: str = ""

    @property
    def on_etcd(self) -> bool:
        """Whether the cluster uses etcd. This also holds on a worker, whose `etcd` is None."""
        return self.ledger == "etcd"

    # Agents report the next two only in words, so these are the only places that read those words.

    @property
    def has_broken_link(self) -> bool:
        """Whether two voters have no connection. Counting voters then does not show which losses are survived."""
        return any(warning.text.startswith(BROKEN_LINK) for warning in self.warnings)

    @property
    def is_searching(self) -> bool:
        """Whether the agent is looking for a cluster, and no member has admitted or refused it yet."""
        return self.why_no_writes.startswith(SEARCHING)


def best_state(states: Iterable[PortState]) -> PortState:
    """Return the best of the connection results for a machine's addresses: only one address needs to work."""
    return min(states, key=get_args(PortState).index, default="unknown_host")


def tcp_ports(numbers: Sequence[int]) -> str:
    """Format port numbers as `TCP port 1` or `TCP ports 1, 2 and 3`."""
    *others, last = map(str, numbers)
    return f"TCP ports {', '.join(others)} and {last}" if others else f"TCP port {last}"
