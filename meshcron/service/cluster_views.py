"""Views of this agent and the other members, for the API and the web pages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from meshcron.domain.closed_machines import Candidate
from meshcron.domain.diagnosis import EtcdHealth, MachineReport
from meshcron.domain.model import Condition, has_tags, without_counts
from meshcron.domain.notices import is_sometimes_offline
from meshcron.domain.quorum import Verdict, verdict_on
from meshcron.domain.versions import usable_protocol

ALIVE = 1
LEAVING = 2
LEFT = 3
FAILED = 4
"""The status of a member that runs jobs, that has left permanently, or that is offline. The numbers are Serf's."""

ROLES = ("leader", "voter", "standby", "worker")


class MemberView(Struct, frozen=True, kw_only=True):
    """A member as the API shows it: its committed attributes, and its health as this agent sees it."""

    node_id: str
    name: str
    address: str
    """The address at which this agent is connected to it, or else the first that it advertises."""
    port: int
    tags: dict[str, str]
    facts: dict[str, str]
    status: int
    """1 alive, 2 leaving, 3 left, 4 failed (serf's numbers)."""
    voter: bool
    leader: bool
    version: str
    running: int
    clock_skew_ms: int = 0
    url: str = ""
    """The address of its API and its web page, without a slash at the end; "" = it listens only on loopback."""
    ping_url: str = ""
    """The address of its listener `ping_http`, in the same form."""
    condition: Condition | None = None
    """None if no heartbeat of the member has arrived."""
    silent_us: int | None = None
    """The age of the member's last heartbeat. None = none has arrived since this agent started."""
    protocol: int = 0
    """The highest protocol version that it supported when it last reported; 0 = unknown."""
    is_refused: bool = False
    """True if the cluster has refused it, because that version is too old."""
    gates: tuple[tuple[str, int], ...] = ()
    """The addresses at which it accepts join requests, the preferred one first."""
    assigned_tags: dict[str, str] = {}
    """Those of `tags` that admins have assigned."""
    can_vote: bool = True
    """False for a worker, which can never become a voter or the leader."""
    stays_on: str = ""
    """Why it will not run its `when_idle` command; "" = it will, or has none."""
    closed_ports: tuple[int, ...] = ()
    """Its three ports, if it is online but cannot get a vote, because the leader cannot connect to it."""

    def uptime_us(self, now_us: int) -> int:
        """How long its agent has run, even if its clock is wrong; 0 = unknown."""
        return max(0, now_us + 1000 * self.clock_skew_ms - self.condition.started_wall_us) if self.condition else 0

    @property
    def is_asleep(self) -> bool:
        """Whether it is offline and has `sometimes_offline`, and was not refused. That is no warning."""
        return self.status == FAILED and not self.is_refused and is_sometimes_offline(self.facts)

    @property
    def role(self) -> str:
        """One of ROLES. A standby does not vote at the moment, but is trusted like a voter."""
        return "leader" if self.leader else "voter" if self.voter else "standby" if self.can_vote else "worker"


def fitting(tags: Mapping[str, str] | None, members: Iterable[MemberView]) -> list[MemberView]:
    """The online members that have the tags of a job."""
    wanted = without_counts(tags)
    return [member for member in members if member.status == ALIVE and has_tags(wanted, member.tags, member.facts)]


def cluster_verdict(agent: AgentView, members: Iterable[MemberView]) -> Verdict:
    """The health of the cluster, as this agent sees it."""
    machines = [
        MachineReport(
            id=member.node_id,
            name=member.name,
            online=member.status != FAILED,
            sometimes_offline=is_sometimes_offline(member.facts),
            voter=member.voter,
            can_vote=member.can_vote,
            leader=member.leader,
            refused=member.is_refused,
        )
        for member in members
    ]
    return verdict_on(machines, on_etcd=agent.ledger == "etcd", has_broken_link=agent.has_broken_link)


def vote_candidates(members: Iterable[MemberView]) -> list[Candidate]:
    """The members that vote, or that could with open ports."""
    able = (member for member in members if member.voter or (member.can_vote and member.status == ALIVE))
    return [Candidate(member.name, member.voter, member.facts, member.closed_ports) for member in able]


def job_protocol(agent: AgentView, members: Iterable[MemberView]) -> int:
    """The protocol that the next job can use without causing an upgrade of the cluster.

    The first job raises the cluster to the protocol that all members support (core/leader/upgrades.py).
    """
    return agent.protocol if agent.jobs else usable_protocol(agent.protocol, (member.protocol for member in members))


class AgentView(Struct, frozen=True, kw_only=True):
    """This agent and its place in the cluster, for the status page."""

    name: str
    version: str
    tags: dict[str, str]
    cluster: str
    fingerprint: str
    term: int
    generation: int
    protocol: int
    """The protocol version of the cluster (protocol.py)."""
    leader: str
    """Name of the leader, "" if there is none."""
    commit_index: int
    applied_index: int
    jobs: int
    open_executions: int
    paused: bool
    encrypted: bool
    started_wall_us: int
    last_backup_wall_us: int = 0
    """When the last complete backup was taken; 0 = never, or this agent is not a replica."""
    warnings: tuple[str, ...] = ()
    """Warnings for the operator, such as that authentication is off."""
    has_broken_link: bool = False
    """True if two online voters lastingly have no connection with each other. A warning names them."""
    refused: Mapping[tuple[str, str], int] = {}
    """How many connections or messages were refused since the start: (where, why) -> count."""
    ledger: str = "embedded"
    """Where the cluster commits its data: "embedded" or "etcd"."""
    etcd: EtcdHealth | None = None
    """None unless this agent connects to etcd. Workers never do."""
