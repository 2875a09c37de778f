"""What the API passes on to other agents: requests that the leader must answer, and reads of an output elsewhere."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from msgspec import Struct

from meshcron.model import Execution
from meshcron.service_sources import OutputChunk

VIA_HEADER = "X-Meshcron-Via"
"""`SECRET NODE_ID` on a request that another agent passed on to this one: it is not passed on again, and a token of
that agent's own is valid."""


USER_HEADER = "X-Meshcron-User"
"""`SECRET ROLE NAME` on such a request of somebody whom a reverse proxy has signed in. The agent that passed it on
vouches for him with its own token, and can give him no more than that token opens."""

ADDRESS_HEADER = "X-Meshcron-Address"
"""The address of the caller on such a request, for the audit."""


class ForwardedAnswer(Struct, frozen=True):
    """What another agent answered to a request that was passed on to it."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class Forwarder(Protocol):
    """Other agents that answer for this one: the leader for writes, whoever ran a command for its output."""

    def knows_tokens(self) -> bool:
        """Whether this agent holds the log: if not, it can judge no token and answer nothing by itself."""

    def where(self) -> str:
        """Node id of the agent that takes writes, "" = this one. Raises NoLeader."""

    async def ask(self, to: str, method: str, uri: str, headers: dict[str, str], body: bytes) -> ForwardedAnswer | None:
        """Have that agent answer, or whoever leads instead of it meanwhile; a write is shown here, too, once this
        returns. None: this agent leads meanwhile, and may do it itself. Raises NoLeader, OutcomeUnknown, TooLarge."""

    def ran_here(self, execution: Execution) -> bool:
        """Whether this agent holds the output of an execution."""

    async def output(self, execution: Execution, offset: int, most: int) -> OutputChunk:
        """A piece of it from the agent that does. Raises NoLeader where that is not reached."""
