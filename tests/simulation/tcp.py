"""TCP-like links: messages arrive once and in order, and a cut holds them back instead of dropping them.

The model follows the transport (meshcron/net/DESIGN.md):

- Each direction between two agents has two connections, one for direct messages and one for published messages. Order
  holds within a connection only.
- A lost packet or a cut stalls the connection until a retransmission gets through. A one-way cut stalls both
  directions, because TCP needs acknowledgements.
- A connection that stalls for longer than the heartbeat timeout closes. Its messages are lost, and so are those that
  are sent before it is established again.
- A connection belongs to two processes. A restarted receiver gets nothing that was sent to its predecessor. The kernel
  still delivers what a killed sender wrote, unless the machine lost power.

Not modeled: full send queues, and the timeout of a connection that is idle or whose peer is paused. In these cases the
model delivers messages late that the transport would drop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from meshcron.core.timing import MS, SLOW

if TYPE_CHECKING:
    import random

    from tests.simulation.cluster import Cluster
    from tests.simulation.host import Host

RETRANSMIT_US = (50 * MS, 200 * MS)
"""The range of the retransmission timeout: from what the agent asks of the kernel to the kernel's default."""

RECONNECT_US = (100 * MS, 1000 * MS)
"""The range of the time between two attempts to connect."""

TIMEOUT_US = 3000 * MS
SLOW_TIMEOUT_US = 12_000 * MS
"""How long a connection may stall before it is closed, with the `lan` and the `slow` timing."""


class TcpLinks:
    """All connections of a cluster. Assign an instance to `Cluster.tcp` to use them."""

    def __init__(self, world: Cluster, rng: random.Random) -> None:
        self.world = world
        self.rng = rng
        self.timeout_us = SLOW_TIMEOUT_US if world.timing.lease_us >= SLOW.lease_us else TIMEOUT_US
        self._connections: dict[tuple[Host, Host, bool], Connection] = {}

    def send(self, source: Host, target: Host, arrive: Callable[[], None], *, published: bool) -> None:
        """Write a message to the connection between the current processes. `arrive` is called on delivery."""
        key = source, target, published
        connection = self._connections.get(key)
        if connection is None or connection.incarnations != (source.incarnation, target.incarnation):
            connection = self._connections[key] = Connection(self, source, target)
        connection.send(arrive)

    def lose_power(self, host: Host) -> None:
        """Drop the messages that this machine's kernel has not delivered yet."""
        for (source, _, _), connection in self._connections.items():
            if source is host:
                connection.discard()


class Connection:
    """A stream of messages from one process to another."""

    def __init__(self, links: TcpLinks, source: Host, target: Host) -> None:
        self.incarnations = source.incarnation, target.incarnation
        self._links = links
        self._world = links.world
        self._source = source
        self._target = target
        self._queue: deque[tuple[int, Callable[[], None]]] = deque()
        """The undelivered messages, each with the earliest time at which it can arrive."""
        self._stalled_since_us: int | None = None
        self._open = not self._is_cut()
        if not self._open:
            self._reconnect()

    def send(self, arrive: Callable[[], None]) -> None:
        if not self._open:
            return
        delay_us = self._links.rng.randrange(*self._world.weather.delay_us)
        self._queue.append((self._world.now_us + delay_us, arrive))
        if len(self._queue) == 1:
            self._world.later(delay_us, self._transmit)

    def discard(self) -> None:
        self._queue.clear()

    def _is_cut(self) -> bool:
        return self._world.is_cut(self._source, self._target) or self._world.is_cut(self._target, self._source)

    def _transmit(self) -> None:
        """Try to deliver the oldest message. Exactly one call is scheduled while the queue is not empty."""
        world, rng = self._world, self._links.rng
        if not self._queue or self._target.incarnation != self.incarnations[1]:
            self.discard()
        elif self._stalled_since_us is not None and world.now_us - self._stalled_since_us > self._links.timeout_us:
            world.happened["connection timed out"] += 1
            self.discard()
            self._open, self._stalled_since_us = False, None
            self._reconnect()
        elif (cut := self._is_cut()) or rng.random() < world.weather.loss:
            if self._stalled_since_us is None:
                self._stalled_since_us = world.now_us
                world.happened["held during a cut"] += cut
            world.later(rng.randrange(*RETRANSMIT_US), self._transmit)
        else:
            self._stalled_since_us = None
            _, arrive = self._queue.popleft()
            if self._queue:
                world.later(max(0, self._queue[0][0] - world.now_us), self._transmit)
            arrive()

    def _reconnect(self) -> None:
        def attempt() -> None:
            self._open = not self._is_cut()
            if not self._open and self.incarnations == (self._source.incarnation, self._target.incarnation):
                self._reconnect()

        self._world.later(self._links.rng.randrange(*RECONNECT_US), attempt)
