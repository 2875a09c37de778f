"""The rules of joining that depend on the ledger: on etcd, only etcd says which cluster an agent belongs to.

A new agent on etcd requests admission only from the leader that etcd names. An address from mDNS or `--join` may belong
to another cluster with the same key, on the embedded log or under another prefix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from meshcron.core.effects import SendJoinRequest
from meshcron.core.joining.addresses import PROBE_MIN_US
from meshcron.core.joining.admission import GATES_MAX
from meshcron.core.joining.clones import SUSPECTED
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import Hello, Wait, Welcome

INQUIRY = "~inquiry"
"""The `Hello.cluster` of a join request that must not lead to an admission."""

REFUSED_US = 5 * SECOND_US
"""How long after a rejection a new agent refrains from becoming the leader. It repeats its request every second."""


class EtcdJoining:
    """Sends join requests to the leader that etcd names, and remembers rejections that forbid this agent to lead."""

    def __init__(self) -> None:
        self.cluster: str | None = None
        """The id of the cluster in etcd; "" if etcd has none, None until etcd has been read."""
        self._leader = ""
        self._gates: list[tuple[str, int]] = []
        self._due_boot_us = 0
        self._delay_us = PROBE_MIN_US
        self._refused_until_boot_us = 0
        self._embedded_until_boot_us = 0
        self._suspected_until_boot_us: dict[str, int] = {}
        """The members that suspect this agent of being a copy, by node id, and when each suspicion expires."""

    def is_due(self, leader: str, now_boot_us: int) -> bool:
        """Whether to send join requests to `leader` now. A new leader is contacted immediately."""
        return leader != self._leader or now_boot_us >= self._due_boot_us

    def send_requests(self, leader: str, gates: Iterable[tuple[str, int]], hello: Hello, turn: Turn) -> None:
        """Send a join request to each of the leader's gates, which are listed best first."""
        self._delay_us = min(SECOND_US, 2 * self._delay_us) if leader == self._leader else PROBE_MIN_US
        self._leader, self._due_boot_us = leader, turn.now.boot_us + self._delay_us
        self._gates = list(gates)[:GATES_MAX]
        for host, port in reversed(self._gates):  # the runtime sends the last request first
            turn.at_once(SendJoinRequest(host, port, hello))

    def repeat_if_suspected(self, hello: Callable[[], Hello], turn: Turn) -> None:
        """Repeat the join request until the leader has decided whether this agent is a copy.

        A member that does not receive the original's heartbeats may have welcomed this agent meanwhile.
        """
        if self._due_boot_us <= turn.now.boot_us < self._suspected_until_boot_us.get(self._leader, 0):
            self.send_requests(self._leader, self._gates, hello(), turn)

    def on_join_response(self, wait: Wait, now_boot_us: int) -> None:
        """Note whether a response comes from a cluster on the embedded log. A worker's response does not tell."""
        if wait.cluster and wait.profile.can_vote and wait.profile.ledger == "embedded":
            self._embedded_until_boot_us = now_boot_us + REFUSED_US

    def note_suspicion(self, response: Welcome | Wait, now_boot_us: int) -> None:
        """Note whether a member's latest response says that another agent runs with this agent's node id."""
        if isinstance(response, Wait) and response.why == SUSPECTED:
            self._suspected_until_boot_us[response.profile.node_id] = now_boot_us + REFUSED_US
        else:
            self._suspected_until_boot_us.pop(response.profile.node_id, None)

    def is_suspected(self, now_boot_us: int) -> bool:
        """Whether this agent may be a copy. As the leader, a copy would start the original's runs a second time."""
        return any(now_boot_us < until_us for until_us in self._suspected_until_boot_us.values())

    def needs_move(self, now_boot_us: int) -> bool:
        """Whether etcd has no cluster, while one with the same key runs on the embedded log.

        Forming a second, empty cluster would hide the operator's mistake.
        """
        return not self.cluster and now_boot_us < self._embedded_until_boot_us

    def on_join_refused(self, now_boot_us: int) -> None:
        self._refused_until_boot_us = now_boot_us + REFUSED_US

    def is_refused(self, now_boot_us: int) -> bool:
        """Whether this agent was rejected recently. It must not admit itself by becoming the leader instead."""
        return now_boot_us < self._refused_until_boot_us or self.needs_move(now_boot_us)
