"""Handlers that report on this agent: status, diagnosis, health checks and the OpenAPI document."""

from __future__ import annotations

import resource
from collections import Counter
from collections.abc import Sequence
from typing import Annotated, Any, ClassVar, Literal, TypedDict

from msgspec import to_builtins

from meshcron.api.access.auth import secret_of
from meshcron.api.base import short
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.domain.diagnosis import Diagnosis, EtcdHealth
from meshcron.errors import NoLeader
from meshcron.formats.api_constants import MEMBER_STATUS
from meshcron.formats.protocol import PROTOCOL
from meshcron.service.cluster_views import AgentView, MemberView, job_protocol
from meshcron.service.forwarder import Forwarder
from meshcron.service.schema.json_types import Texts, Time, about
from meshcron.text.times import instant_text

NOT_IN_SERF = frozenset({"job_protocol", "started_at", "last_backup", "warnings", "etcd"})
"""The fields of `mesh` that `serf` does not repeat."""


class Mesh(TypedDict):
    """The cluster as this agent sees it."""

    cluster: str
    fingerprint: str
    leader: Annotated[str, about("Empty while there is no leader.")]
    term: int
    generation: int
    protocol: int
    job_protocol: Annotated[int, about("The protocol of the next job. The first job may raise `protocol`.")]
    members: int
    voters: int
    alive: int
    leaving: int
    left: int
    failed: int
    commit_index: int
    applied_index: int
    jobs: int
    open_executions: int
    paused: bool
    encrypted: bool
    started_at: Time
    last_backup: Annotated[Time | None, about("null before the first backup, and on an agent that is not a replica.")]
    warnings: Sequence[str]
    ledger: Annotated[str, about("embedded or etcd.")]
    etcd: Annotated[EtcdHealth | None, about("null unless this agent connects to etcd.")]


class AgentJson(TypedDict):
    name: str
    version: str
    protocol: Annotated[int, about("The highest protocol version that this agent supports.")]


class StatusJson(TypedDict):
    agent: AgentJson
    tags: Texts
    mesh: Mesh
    serf: Annotated[Texts, about("The values of mesh as strings, for Dkron clients.")]


class Variables(TypedDict):
    cmdline: list[str]
    node: str
    memstats: Annotated[dict[str, int], about("Sys is the peak resident memory in bytes.")]
    mesh: Mesh


class Health(TypedDict):
    status: Literal["healthy", "ready"]


class StatusHandler(Handler):
    LOCAL: ClassVar = True

    @operation(
        Section.CLUSTER, "local", "Show the status of this agent", short=short.agent_warnings, user_tokens="checked"
    )
    def get(self) -> StatusJson:
        return status_json(self.context.service.cluster.agent_view(), self.context.service.cluster.member_views())


class DiagnosisHandler(Handler):
    LOCAL: ClassVar = True

    async def verify_token(self, forwarder: Forwarder) -> None:
        """Accepts this agent's own token without asking the leader, which may be unreachable."""
        if not forwarder.is_own_token(secret_of(self.request.headers.get("Authorization", ""))):
            await super().verify_token(forwarder)

    @operation(Section.CLUSTER, "local", "Test the connections of this agent")
    async def get(self) -> Diagnosis:
        return await self.context.diagnose()


class VariablesHandler(Handler):
    LOCAL: ClassVar = True

    @operation(Section.MONITORING, "local", "Show the status in the format of Go's expvar")
    def get(self) -> Variables:
        """`cmdline` omits the arguments, because every role may read it."""
        return {
            "cmdline": ["meshcron"],
            "node": self.context.settings.agent,
            "memstats": {"Sys": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024},  # Linux counts KiB
            "mesh": _mesh(self.context.service.cluster.agent_view(), self.context.service.cluster.member_views()),
        }


class HealthHandler(Handler):
    LOCAL: ClassVar = True

    @operation(Section.MONITORING, "open", "Check that the process responds")
    def get(self) -> Health:
        return {"status": "healthy"}


class ReadyHandler(Handler):
    LOCAL: ClassVar = True

    @operation(Section.MONITORING, "open", "Check that this agent can accept writes")
    def get(self) -> Health:
        reason = self.context.service.cluster.why_not_ready()
        if reason is not None:
            raise NoLeader(reason)
        return {"status": "ready"}


class OpenApiHandler(Handler):
    LOCAL: ClassVar = True

    @operation(Section.CLUSTER, "local", "Show this OpenAPI document", user_tokens="checked")
    def get(self) -> dict[str, Any]:
        from meshcron.api.openapi import document  # noqa: PLC0415 - loaded on first use

        described = document(self.settings["router"], self.context.service.cluster.agent_view().version)
        prefix = self.context.settings.prefix
        return described | {"servers": [{"url": prefix}]} if prefix else described


def status_json(agent: AgentView, members: Sequence[MemberView]) -> StatusJson:
    """The status of an agent: typed in `mesh`, and as strings in `serf`."""
    mesh = _mesh(agent, members)
    return {
        "agent": {"name": agent.name, "version": agent.version, "protocol": PROTOCOL},
        "serf": {
            key: str(value).lower() if isinstance(value, bool) else str(value)
            for key, value in mesh.items()
            if key not in NOT_IN_SERF
        },
        "tags": agent.tags,
        "mesh": mesh,
    }


def _mesh(agent: AgentView, members: Sequence[MemberView]) -> Mesh:
    counts = Counter(MEMBER_STATUS.get(member.status) for member in members)
    return {
        "cluster": agent.cluster,
        "fingerprint": agent.fingerprint,
        "leader": agent.leader,
        "term": agent.term,
        "generation": agent.generation,
        "protocol": agent.protocol,
        "job_protocol": job_protocol(agent, members),
        "members": len(members),
        "voters": sum(member.voter for member in members),
        "alive": counts["alive"],
        "leaving": counts["leaving"],
        "left": counts["left"],
        "failed": counts["failed"],
        "commit_index": agent.commit_index,
        "applied_index": agent.applied_index,
        "jobs": agent.jobs,
        "open_executions": agent.open_executions,
        "paused": agent.paused,
        "encrypted": agent.encrypted,
        "started_at": instant_text(agent.started_wall_us),
        "last_backup": instant_text(agent.last_backup_wall_us) if agent.last_backup_wall_us else None,
        "warnings": agent.warnings,
        "ledger": agent.ledger,
        "etcd": to_builtins(agent.etcd),
    }
