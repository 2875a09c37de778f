"""Creates the ping URLs of monitors, and records pings."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.commands import JobResponse, JobView, Ping, RecordPing, SetPingUrl
from meshcron.formats.api_constants import PING_PATH
from meshcron.service.admin.credentials import new_uuid, token_hash
from meshcron.service.caller import Caller
from meshcron.service.cluster_views import ALIVE
from meshcron.service.service import Service


class PingUrl(Struct, frozen=True):
    """A new ping URL. Its secret cannot be read again."""

    view: JobView
    path: str
    urls: list[str]
    """The path at each address that other machines can reach, the best first. Empty if there is no such address."""


def secret_hash(secret: str) -> str:
    """The hash by which the secret of a ping URL is stored. The case of a UUID does not matter."""
    return token_hash(secret.lower())


async def replace_ping_url(service: Service, caller: Caller, name: str, node_id: str, public_url: str) -> PingUrl:
    """Gives a monitor a new URL, and revokes the old one. `node_id` is the agent that the user has contacted.

    The secret is a random UUID, because clients of Healthchecks expect one. The write has no idempotency key: a
    repeated request must store the secret that its response shows. Raises UnknownJob, Conflict.
    """
    secret = new_uuid()
    response = await service.write(JobResponse, SetPingUrl(name, secret_hash(secret), caller.actor))
    online = (member for member in service.cluster.member_views() if member.status == ALIVE)
    members = sorted(online, key=lambda member: (member.node_id != node_id, not member.can_vote))
    ping_ports = [member.ping_url for member in members if _address(member.ping_url) != _address(member.url)]
    bases = [*ping_ports, public_url, *(member.ping_url or member.url for member in members)]
    bases.append(service.cluster.page_url())  # last, because a shared page often has the agent's own certificate
    path = PING_PATH + secret
    urls: dict[str, str] = {}
    for base in filter(None, bases):
        urls.setdefault(_address(base), base + path)
    return PingUrl(response.view, path, list(urls.values()))


def _address(url: str) -> str:
    """A URL without its scheme. One port serves both HTTP and HTTPS."""
    return url.partition("://")[2]


async def record_ping(service: Service, sha256: str, ping: Ping) -> None:
    """Returns when the ping is committed. Raises NotFound, Conflict, NoLeader, OutcomeUnknown."""
    await service.write(JobResponse, RecordPing(sha256, ping))
