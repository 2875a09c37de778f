"""The known addresses of other agents: the backoff of each, when it expires, and which is evicted at a limit."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.constants import SECOND_US

PROBE_MIN_US = SECOND_US // 4
PROBE_MAX_US = 15 * SECOND_US
"""The maximum backoff between join requests to an unresponsive address. mDNS announces dead agents for 75 minutes, so
for an unconfirmed address the backoff grows further, to an eighth of the time since it was last announced."""

PROBE_TIMEOUT_US = 2 * SECOND_US
"""The timeout of a join request (net/sockets/curve.py, handshake_ms)."""

ADDRESSES_MAX = 1000
"""The maximum number of stored peer addresses. A new address evicts an unconfirmed one. No mDNS network needs more."""

ADDRESSES_PER_AGENT_MAX = 8
"""The maximum number of stored addresses per agent, which is as many as one announcement can hold. Older addresses
belong to earlier incarnations, on other ports."""

UNCONFIRMED_TTL_US = 75 * 60 * SECOND_US
"""How long to keep an unconfirmed address after its last mDNS announcement. mDNS announces dead agents for this
long."""

CONFIRMED_TTL_US = 24 * 3600 * SECOND_US
"""How long to keep a confirmed address, so that an overnight network partition heals automatically."""


class GateAddress(Struct):
    """The probing state of one address at which another agent may accept join requests."""

    node_id: str = ""
    next_boot_us: int = 0
    heard_boot_us: int = 0
    """When this address was last announced or reported, or its agent was last known to be online."""
    delay_us: int = PROBE_MIN_US
    probed_boot_us: int = -PROBE_TIMEOUT_US
    named_boot_us: int = 0
    """When this address was first discovered."""
    confirmed: bool = False
    """True if an agent with the cluster key has responded at this address or reported it."""
    joined: bool = False
    """True if the operator configured this address with --join. It never expires."""
    has_cluster: bool = False
    """True if the last response came from a member of a cluster, or another agent has reported a member here."""
    admits: bool = False
    """True if the agent at this address is eligible to vote, so that it can admit agents once it is a member."""
    is_silent: bool = False
    """True while the last join request has had no response."""

    @property
    def untried_since_boot_us(self) -> int:
        """When this address was discovered, if no join request has been sent to it yet; otherwise 0."""
        return self.named_boot_us if self.probed_boot_us < 0 else 0

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the address is unconfirmed: it comes only from mDNS, where any host on the network could have forged
        it."""
        return not self.confirmed and not self.joined

    def pause_max_us(self, now_boot_us: int) -> int:
        """Return the longest wait between join requests to this address, once this agent is a cluster member.

        For an unconfirmed address, the limit grows with the time since the address was last announced.
        """
        return max(PROBE_MAX_US, (now_boot_us - self.heard_boot_us) // 8 if self.is_unconfirmed else 0)

    def is_expired(self, now_boot_us: int) -> bool:
        kept_us = UNCONFIRMED_TTL_US if self.is_unconfirmed else CONFIRMED_TTL_US
        return not self.joined and now_boot_us - self.heard_boot_us > kept_us


Addresses = dict[tuple[str, int], GateAddress]
"""By host and port."""


def make_room(addresses: Addresses, node_id: str, *, confirmed: bool) -> bool:
    """Evict an address if a limit is reached: one of the same agent, or else any that was not given with --join.

    Unconfirmed addresses are evicted first, then the least recently seen. Returns False if there is no room for the new
    address.
    """
    places = [place for place, address in addresses.items() if not address.joined]
    candidates = [place for place in places if node_id and addresses[place].node_id == node_id]
    if len(candidates) < ADDRESSES_PER_AGENT_MAX:
        if len(addresses) < ADDRESSES_MAX:
            return True
        candidates = [place for place in places if confirmed or addresses[place].is_unconfirmed]
    if candidates:
        del addresses[min(candidates, key=lambda place: (addresses[place].confirmed, addresses[place].heard_boot_us))]
    return bool(candidates)
