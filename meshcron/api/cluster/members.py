"""Handlers that list, tag, wake and remove members, and identify the leader."""

from __future__ import annotations

from typing import Annotated, ClassVar, TypedDict
from urllib.parse import quote

from meshcron.api.base import short
from meshcron.api.base.handler import Handler
from meshcron.api.base.limits import HOSTS, MACHINES, NAMES, Limit
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import IDEMPOTENCY_KEY, PAGE
from meshcron.domain.model import Member
from meshcron.errors import NotFound
from meshcron.formats.api_constants import MEMBER_STATUS
from meshcron.service.cluster_views import ROLES, MemberView
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Named, Texts, Time, about, one_of
from meshcron.text.times import instant_text

LEAVE_LIMIT = Limit((*MACHINES, *HOSTS, *NAMES), "to remove a member by its name, use DELETE /v1/members/NAME")


class MemberJson(TypedDict):
    """An agent of the cluster. The capitalized fields are Dkron's. null means that this agent does not know a value."""

    Name: str
    Addr: str
    Port: int
    Tags: Texts
    Status: int
    ProtocolMin: int
    ProtocolMax: int
    ProtocolCur: int
    DelegateMin: int
    DelegateMax: int
    DelegateCur: int
    id: str
    statusText: Annotated[str, one_of(*MEMBER_STATUS.values(), "unknown")]
    asleep: Annotated[bool, about("It is offline and has sometimes_offline, which is no warning.")]
    refused: Annotated[bool, about("The cluster has refused it, because its version is too old.")]
    stays_on: Annotated[str, about("Why it will not run its when_idle command. Empty if it will, or has none.")]
    closed_ports: Annotated[list[int], about("The ports to open, if it runs jobs but cannot get a vote without them.")]
    voter: bool
    leader: bool
    role: Annotated[str, one_of(*ROLES)]
    version: str
    url: Annotated[str, about("Empty if its API is only reachable locally.")]
    facts: Annotated[Texts, about("Host attributes, which the agent sets itself.")]
    assigned_tags: Annotated[Texts, about("The tags that an admin has assigned.")]
    running: Annotated[int, about("The current number of processes.")]
    slots: Annotated[int | None, about("The maximum number of concurrent processes.")]
    cpus: int | None
    load: float | None
    started_at: Annotated[Time | None, about("When its agent started.")]
    heard_ms: Annotated[int | None, about("The time since this agent last heard from it.")]
    clock_skew_ms: Annotated[int, about("How far its clock is ahead of the voters' median.")]


class ContainersJson(TypedDict):
    machine: str
    names: Annotated[dict[str, list[str]], about("The containers that each usable value of `container` refers to.")]
    error: Annotated[str, about("Why the list may be incomplete, or empty.")]
    unstoppable: Annotated[dict[str, str], about("The containers in which the agent cannot stop processes, and why.")]


class Leaving(Named):
    leaving: bool


class Waking(Named):
    senders: Annotated[list[str], about("The machines that were asked to send a packet. Empty if it is online.")]


class Leading(TypedDict):
    leader: bool


TagChanges = Annotated[dict[str, str | None], about("The tags to assign, such as role: web. null removes a tag.")]


class MembersHandler(Handler):
    NEEDS_HEALTH: ClassVar = False

    @operation(Section.CLUSTER, "local", "List the members", *PAGE, short=short.member, user_tokens="checked")
    def get(self) -> Listing[MemberJson]:
        return self.table([member_json(member) for member in self.context.service.cluster.member_views()])


class ContainersHandler(Handler):
    @operation(Section.CLUSTER, "editor", "List the running containers of each member", *PAGE)
    async def get(self) -> Listing[ContainersJson]:
        machines = await self.context.service.containers()
        return self.table(
            [
                ContainersJson(
                    machine=containers.machine,
                    names=containers.names,
                    error=containers.error,
                    unstoppable=containers.unstoppable,
                )
                for containers in machines
            ]
        )


class MemberHandler(Handler):
    @operation(Section.CLUSTER, "admin", "Remove a member permanently", IDEMPOTENCY_KEY, statuses=(202,))
    async def delete(self, name: str) -> Leaving:
        return _leaving(await self.context.members.remove(self.caller, name, self.key))


class MemberTagsHandler(Handler):
    @operation(Section.CLUSTER, "admin", "Assign tags to a member", IDEMPOTENCY_KEY, body=TagChanges)
    async def patch(self, name: str) -> MemberJson:
        tags = fields.tag_changes(self.body())
        return member_json(await self.context.members.assign_tags(self.caller, name, tags, self.key))


class MemberWakeHandler(Handler):
    @operation(Section.CLUSTER, "operator", "Send Wake-on-LAN to a member", IDEMPOTENCY_KEY, statuses=(202,))
    async def post(self, name: str) -> Waking:
        response = await self.context.members.wake(self.caller, name, self.key)
        return {"name": response.name, "id": response.node_id, "senders": list(response.senders)}


class LeaveHandler(Handler):
    def forwarded_request(self) -> tuple[str, str]:
        """Forwards the request as `DELETE /v1/members/{own node ID}`, because `leave` would remove the other agent.

        The name is not safe here: after a long absence a new member may have it, and this agent may be `name~4`.
        """
        return "DELETE", f"/v1/members/{quote(self.context.settings.node_id, safe='')}"

    @operation(
        Section.CLUSTER,
        "admin",
        "Remove this agent permanently",
        IDEMPOTENCY_KEY,
        statuses=(202,),
        limits=[LEAVE_LIMIT],
    )
    async def post(self) -> Leaving:
        """Runs only on the leader. Other agents forward the request."""
        return _leaving(await self.context.members.remove(self.caller, self.context.settings.node_id, self.key))


class LeaderHandler(Handler):
    NEEDS_HEALTH: ClassVar = False

    @operation(Section.CLUSTER, "local", "Show the leader")
    def get(self) -> MemberJson:
        return member_json(self.context.service.leader())


class IsLeaderHandler(Handler):
    LOCAL: ClassVar = True

    @operation(Section.CLUSTER, "local", "Check that this agent is the leader (404 if not)")
    def get(self) -> Leading:
        settings = self.context.settings
        if not any(
            member.leader and member.node_id == settings.node_id
            for member in self.context.service.cluster.member_views()
        ):
            raise NotFound(
                "leader", settings.agent, "this agent does not lead, and GET /v1/leader names the one that does"
            )
        return {"leader": True}


def _leaving(member: Member) -> Leaving:
    return {"name": member.name, "id": member.node_id, "leaving": True}


def member_json(member: MemberView) -> MemberJson:
    """A member with Serf's fields and ours. meshcron does not use Serf, but clients expect its protocol versions."""
    condition = member.condition
    return {
        "Name": member.name,
        "Addr": member.address,
        "Port": member.port,
        "Tags": member.tags,
        "Status": member.status,
        "ProtocolMin": 1,
        "ProtocolMax": 2,
        "ProtocolCur": 2,
        "DelegateMin": 2,
        "DelegateMax": 4,
        "DelegateCur": 4,
        "id": member.node_id,
        "statusText": MEMBER_STATUS.get(member.status, "unknown"),
        "asleep": member.is_asleep,
        "refused": member.is_refused,
        "stays_on": member.stays_on,
        "closed_ports": list(member.closed_ports),
        "voter": member.voter,
        "leader": member.leader,
        "role": member.role,
        "version": member.version,
        "clock_skew_ms": member.clock_skew_ms,
        "running": member.running,
        "url": member.url,
        "facts": member.facts,
        "assigned_tags": member.assigned_tags,
        "slots": condition.slots if condition else None,
        "cpus": condition.cpus if condition else None,
        "load": condition.load if condition else None,
        "started_at": instant_text(condition.started_wall_us) if condition else None,
        "heard_ms": None if member.silent_us is None else member.silent_us // 1000,
    }
