"""What an agent is told at start and never changes while it runs."""

from __future__ import annotations

from msgspec import Struct

from meshcron.core.timing import LAN, Timing
from meshcron.domain.model import MINUTE_US, Token
from meshcron.formats.messages import Endpoint
from meshcron.formats.protocol import PROTOCOL_SCHEMA, ProtocolSchema

NOWHERE = Endpoint("", 0, 0, 0)
"""An agent that listens nowhere: alone, in tests."""


class Settings(Struct, frozen=True, kw_only=True):
    """What an agent knows from its configuration, its data directory and its sockets."""

    node_id: str
    name: str
    incarnation: int
    """The number of this start."""
    start_id: str = ""
    """The random id of this start."""
    boot_start: int = 0
    """The number of the first start since the machine booted. 0 = not known: each start counts as a boot."""
    tags: dict[str, str]
    facts: dict[str, str]
    slots: int
    horizon_us: int
    cluster: str
    """The random id that the cluster gets if this agent forms one."""
    tokens: tuple[Token, ...]
    """The first tokens of the cluster if this agent forms one."""
    public_key: str = ""
    endpoint: Endpoint = NOWHERE
    local_token: Token | None = None
    """This agent's own token, committed with its admission."""
    priority: int = 100
    can_vote: bool = True
    """False: `voter = never`."""
    form_at_once: bool = True
    """No key and no member to join were given: a first start forms a cluster at once."""
    expect: int = 1
    """How many agents, this one included, must be there before it forms a cluster."""
    timing: Timing = LAN
    down_after_us: int = 2 * MINUTE_US
    """How long a machine or the leader must be missing before receivers are notified."""
    generation: int = 0
    """The generation that an operator's recovery of this directory opens: from here on this agent alone votes. 0 =
    there was no recovery, or the log knows of it already."""
    version: str = ""
    page: str = ""
    """Where others open this agent's web page (messages.Profile)."""
    protocol_schema: ProtocolSchema = PROTOCOL_SCHEMA
