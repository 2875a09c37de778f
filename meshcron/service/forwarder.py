"""The interface through which the API forwards requests to the leader and reads output from other agents."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Protocol

from msgspec import Struct

from meshcron.domain.model import Execution
from meshcron.errors import OutcomeUnknown
from meshcron.service.sources import OutputChunk

VIA_HEADER = "X-Meshcron-Via"
"""Marks a forwarded request with `SECRET NODE_ID`.

The request is not forwarded again, and the local token of the forwarding agent is valid for it.
"""


USER_HEADER = "X-Meshcron-User"
"""`SECRET ROLE NAME` on a forwarded request of a user that a reverse proxy has signed in.

The forwarding agent vouches for the user with its own token, so the user gets at most the rights of that token.
"""

ADDRESS_HEADER = "X-Meshcron-Address"
"""The caller's address on a forwarded request, for the audit log."""

PASSING_REFUSALS = frozenset(
    {
        HTTPStatus.BAD_REQUEST,
        HTTPStatus.NOT_FOUND,
        HTTPStatus.CONFLICT,
        HTTPStatus.PRECONDITION_FAILED,
        HTTPStatus.SERVICE_UNAVAILABLE,
    }
)
"""The statuses of refusals that can depend on the cluster's data, so that the same write may succeed later."""


def doubt_after_retry(method: str, headers: Mapping[str, str], status: int) -> OutcomeUnknown | None:
    """The error that replaces a response to a request that was retried after a leader change; None if it is final.

    A write with a key is retried although its first attempt may still be on its way. If its recipient leads again when
    it arrives, it is applied. A success prevents that, because it uses up the key, but a refusal does not.
    """
    if method in {"GET", "HEAD"} or not headers.get("Idempotency-Key") or status not in PASSING_REFUSALS:
        return None
    return OutcomeUnknown(f"the leader has changed, and a retry got status {status}; the write may still be applied")


class ForwardedResponse(Struct, frozen=True):
    """Another agent's response to a forwarded request."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class Forwarder(Protocol):
    """Forwards writes to the leader, and reads of output to the agent that ran the command."""

    def can_authenticate(self) -> bool:
        """Whether this agent is a replica. Other agents cannot check tokens or serve requests themselves."""

    def is_own_token(self, secret: str) -> bool:
        """Whether this is the local token of this agent."""

    def where(self) -> str:
        """The node id of the agent that accepts writes, "" = this one. Raises NoLeader."""

    def is_stale(self) -> bool:
        """Whether this agent has no leader, so that its copy may lack writes for an unlimited time."""

    async def catch_up(self) -> None:
        """Wait until this replica shows every write that was acknowledged before the call. Raises NoLeader."""

    async def ask(
        self, to: str, method: str, uri: str, headers: dict[str, str], body: bytes
    ) -> ForwardedResponse | None:
        """Forward a request to the agent `to`, or to a new leader if the leader changes.

        When this returns, a write is visible on this agent too. None means that this agent has become the leader and
        may handle the request itself. Raises NoLeader, OutcomeUnknown, TooLarge.
        """

    def ran_here(self, execution: Execution) -> bool:
        """Whether this agent holds the output of an execution."""

    async def output(self, execution: Execution, offset: int, most: int) -> OutputChunk:
        """Read a chunk of output from the agent that holds it. Raises NoLeader if that agent is unreachable."""
