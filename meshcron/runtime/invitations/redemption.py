"""The new machine's side of exchanging an invitation for the cluster key."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterable
from contextlib import closing

from meshcron.domain.diagnosis import SLOW_LINK_REMEDY
from meshcron.domain.voter_ports import three_ports
from meshcron.errors import StartRefused
from meshcron.formats.invitation_code import InvitationCode
from meshcron.formats.messages import ADDRESSES_MAX, Granted, Message, Redeem, RedeemPending, Refused
from meshcron.net.interfaces import local_addresses, without_shared
from meshcron.net.redeem import InvitedClient
from meshcron.net.sockets.dial import HostPort
from meshcron.runtime.tasks import Tasks
from meshcron.text.values import Address

TIMEOUT_SECONDS = 20.0
"""The overall timeout. It is longer than a leader election, and than two handshakes on a slow link."""

REJECTED_SECONDS = 3.0
"""The shorter timeout that applies while all responding agents reject the credential.

It allows for an agent that lags behind the leader.
"""

RETRY_SECONDS = 0.2
"""The delay between two requests to one address. A commit takes milliseconds."""

LOOK_SECONDS = 0.02

GATES_MAX = 3 * ADDRESSES_MAX
"""Maximum number of addresses to contact: those in the invitation code, plus those of two leaders."""

NAT_REMEDY = (
    'If that machine is behind NAT, forward its ports, set "advertise" there, and create a new invitation '
    '(see networks.md in the manual, whose path is in "meshcron --help")'
)


class Redemption:
    """Redeems an invitation by polling the join ports of several agents in parallel.

    If a response names the leader's addresses, those are polled too.
    """

    def __init__(self, client: InvitedClient, request: Redeem) -> None:
        self.gates: list[HostPort] = []
        """Every address that was tried."""
        self._client = client
        self._request = request
        self._local = local_addresses()
        self._tasks = Tasks()
        self._answer: Granted | Refused | None = None
        self._leader: set[HostPort] | None = None
        """The leader's addresses according to the latest response. None until an agent has accepted the credential."""

    @staticmethod
    def of(code: InvitationCode, request: Redeem) -> Redemption:
        return Redemption(InvitedClient.of(code), request)

    async def run(self, gates: Iterable[HostPort]) -> Granted:
        """Poll the agents at `gates` (hosts and join ports) until the cluster grants the request.

        Raises StartRefused with the cause and the remedy.
        """
        began = time.monotonic()
        with closing(self._client):
            try:
                self._ask_at(gates)
                while self._answer is None and time.monotonic() - began < self._timeout_seconds():  # noqa: ASYNC110
                    await asyncio.sleep(LOOK_SECONDS)
            finally:
                await self._tasks.close()
        if not isinstance(self._answer, Granted):
            raise StartRefused(self._answer.why if self._answer else self._timeout_message())
        return self._answer

    def _timeout_seconds(self) -> float:
        return REJECTED_SECONDS if self._leader is None and self._rejecting() else TIMEOUT_SECONDS

    def _rejecting(self) -> set[HostPort]:
        return self._client.rejecting & self._without_shared(self._leader or self.gates)

    def _without_shared(self, places: Collection[HostPort]) -> set[HostPort]:
        """Select the addresses that an error may blame. All are tried, because one voter may run on this machine."""
        hosts = without_shared([host for host, _ in places], self._local)
        return {(host, port) for host, port in places if host in hosts}

    def _ask_at(self, places: Iterable[HostPort]) -> None:
        for place in places:
            if place not in self.gates and len(self.gates) < GATES_MAX:
                self.gates.append(place)
                self._tasks.start("redeem", self._keep_asking(place))

    async def _keep_asking(self, place: HostPort) -> None:
        while self._answer is None:
            self._take(await self._client.ask(place, self._request))
            await asyncio.sleep(RETRY_SECONDS)

    def _take(self, response: Message | None) -> None:
        if isinstance(response, Granted | Refused):
            self._answer = self._answer or response
        elif isinstance(response, RedeemPending):
            self._leader = set(response.gates)
            self._ask_at(response.gates)

    def _timeout_message(self) -> str:
        rejecting, again = self._rejecting(), "then run this command again"
        if rejecting and (self._leader is None or self._leader & rejecting):
            return (
                f"the agent at {_listed(rejecting)} does not accept this invitation: it was revoked, it has expired, "
                'or the cluster key has changed; run "meshcron invite" in the cluster for a new one'
            )
        slow = self._client.timed_out
        if slow and (self._leader is None or self._leader & slow):
            return f"the handshake with the agent at {_listed(slow)} timed out; {SLOW_LINK_REMEDY}, {again}"
        ports_open = f"no firewall blocks any of its {three_ports(self._leader or self.gates)}"
        if self._leader is None:
            where = _listed(self._without_shared(self.gates))
            return f"no agent responds at {where}; check that it is running and {ports_open}, {again}. {NAT_REMEDY}"
        if self._leader:
            where = _listed(self._without_shared(self._leader))
            remedy = f'check that {ports_open}, run "meshcron doctor" there'
            return f"the leader at {where} did not confirm the invitation; {remedy}, {again}. {NAT_REMEDY}"
        return f'the cluster has no leader; run "meshcron status" on one of its machines, {again}'


def _listed(places: Iterable[HostPort]) -> str:
    return ", ".join(str(Address(*place)) for place in sorted(places))
