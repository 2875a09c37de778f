"""Sends the `no_quorum` notification when the cluster has had no leader for longer than the `down_after` setting.

Nothing can be committed without a leader, so the notification bypasses the log.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.catalog.notify.machines import active_jobs, with_jobs
from meshcron.core.catalog.state.notice_queues import RETRY_MAX_US, RETRY_US
from meshcron.core.effects import Deliver
from meshcron.core.leader.leadership import Leadership
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant
from meshcron.domain.notices import (
    NAMES_MAX,
    SWITCHED_OFF_VOTERS,
    Message,
    Notice,
    Outage,
    SendResult,
    is_sometimes_offline,
)
from meshcron.formats.messages import Heartbeat, MemberInfo

PAUSE_US = 5 * SECOND_US
"""A longer gap between two checks means that this agent was suspended. The leaderless time is then measured again."""

OUT_OF_REACH_US = 3600 * SECOND_US
"""How long to wait for each replica of higher rank with which no connection is possible. It has probably sent the
notification, but it may have failed together with the leader."""

ON_ETCD = (
    "The cluster runs on etcd, where any one machine can lead. Check etcd first: `meshcron status` shows the error."
)


class OutageDelivery(Struct):
    """The delivery state of the `no_quorum` message to one receiver."""

    message: Message
    outage: Outage
    tries: int = 0
    due_boot_us: int | None = 0
    """When the next attempt is due; None = an attempt is in progress, or the receiver has rejected the message."""


def _rank(facts: Mapping[str, str], priority: int, node_id: str) -> tuple[bool, int, str]:
    """The replica with the highest rank sends first."""
    return not is_sometimes_offline(facts), priority, node_id


class NoQuorum:
    """Detects that the cluster has no leader, and sends `no_quorum` notifications directly from this agent."""

    def __init__(self, shared: Shared, leadership: Leadership) -> None:
        self._settings = shared.settings
        self._state = shared.state
        self._ring = shared.ring
        self._known = shared.known
        self._outages = shared.outages
        self._leadership = leadership
        self._checked_boot_us = 0
        self._since_boot_us = 0
        """When this agent last knew of a leader, or began to look for one."""
        self._sending: dict[str, OutageDelivery] = {}
        """The deliveries by receiver name."""

    def watch(self, turn: Turn, *, is_refused: bool) -> None:
        """Send the notifications that are due. Nothing is sent if the cluster has rejected this agent
        (`is_refused`)."""
        now_us, checked_us = turn.now.boot_us, self._checked_boot_us
        self._checked_boot_us = now_us
        is_led = self._leadership.led_boot_us >= checked_us
        peers = [] if is_led else self._peers(turn.now)
        is_resumed = now_us - checked_us > PAUSE_US
        if is_led or is_resumed or is_refused or any(beat.leader for beat in peers) or self._is_expected(turn.now):
            self._since_boot_us = now_us
            self._sending.clear()
        elif self._may_send():
            # A replica of lower rank sends later, as a fallback in case the others cannot reach a receiver.
            own = _rank(self._settings.facts, self._settings.priority, self._settings.node_id)
            others = (beat.profile for beat in peers)
            place = sum(_rank(profile.facts, profile.priority, profile.node_id) > own for profile in others)
            unseen = sum(rank > own for rank in self._ranks_out_of_reach(turn.now))
            if now_us - self._since_boot_us >= (1 + place) * self._settings.down_after_us + unseen * OUT_OF_REACH_US:
                self._send(turn)

    def _ranks_out_of_reach(self, now: Instant) -> Iterator[tuple[bool, int, str]]:
        for node_id in self._known.out_of_reach(now) & self._known.log_holders():
            member = self._known.member(node_id)
            if member and not member.leaving and not self._is_sometimes_offline(member):
                yield _rank({}, member.priority, node_id)

    def _peers(self, now: Instant) -> list[Heartbeat]:
        """Return the last heartbeats of the other replicas that are online."""
        heard = (node_id for node_id in sorted(self._known.log_holders()) if self._ring.is_heard(node_id, now.boot_us))
        return [beat for node_id in heard if (beat := self._ring.beat_of(node_id))]

    def _is_expected(self, now: Instant) -> bool:
        """Whether this machine has `sometimes_offline`, and either is away or can have no leader that is always on."""
        if not is_sometimes_offline(self._settings.facts):
            return False
        candidates = (
            member for member in self._known.roster() if member.can_vote and member.node_id != self._settings.node_id
        )
        return self._known.is_away(now) or all(map(self._is_sometimes_offline, candidates))

    def _is_sometimes_offline(self, member: MemberInfo) -> bool:
        beat = self._ring.beat_of(member.node_id)
        known = beat.profile if beat else self._state.described.get(member.number)
        return known is not None and is_sometimes_offline(known.facts)

    def _may_send(self) -> bool:
        member = self._known.member(self._settings.node_id)
        if member is None or member.leaving:
            return False
        return self._settings.can_vote and self._known.is_replica

    def _send(self, turn: Turn) -> None:
        reported = self._outages.open
        for name, receiver in self._state.receivers.items():
            has_deferred = name in self._sending and self._sending[name].message.to
            is_notified = reported and name in reported.receivers and not has_deferred
            if "no_quorum" not in receiver.on or not receiver.to or is_notified:
                continue
            sending = self._sending.get(name) or self._sending.setdefault(name, self._compose(name, turn.now))
            if sending.due_boot_us is not None and turn.now.boot_us >= sending.due_boot_us:
                sending.due_boot_us = None
                turn.after_writes(Deliver(sending.message, receiver))

    def _compose(self, receiver: str, now: Instant) -> OutageDelivery:
        unknown = self._known.out_of_reach(now)
        staying = (
            member
            for member in self._known.roster()
            if not member.leaving and (member.voter or member.node_id not in unknown)
        )
        listed = sorted(staying, key=lambda member: (not member.voter, member.name))
        offline = tuple(member.name for member in listed if not self._known.is_heard(member.node_id, now))[:NAMES_MAX]
        since_wall_us = now.wall_us - (now.boot_us - self._since_boot_us)
        outage = self._outages.open or Outage(
            number=max(since_wall_us, self._state.outage_closed + 1),
            sender=self._settings.name,
            since_wall_us=since_wall_us,
            offline=offline,
        )
        notice = Notice(event="no_quorum", job="", agent=self._settings.name, at_wall_us=since_wall_us, offline=offline)
        if self._settings.ledger == "etcd":
            notice = replace(notice, reason=ON_ETCD)
        elif any(
            member.voter and member.name in offline and not self._is_sometimes_offline(member) for member in listed
        ):
            notice = replace(notice, reason=f"{SWITCHED_OFF_VOTERS}.")
        identity = f"{self._settings.node_id}|{receiver}|{now.wall_us}"
        id_ = hashlib.sha256(identity.encode()).hexdigest()[:32]
        notices = (with_jobs(notice, active_jobs(self._state)),)
        return OutageDelivery(
            Message(id=id_, receiver=receiver, notices=notices), replace(outage, receivers=(receiver,))
        )

    def on_delivery_result(self, message: str, result: SendResult, turn: Turn) -> None:
        """Handle the result of a delivery attempt. A failed delivery is retried for as long as there is no leader."""
        sending = next((delivery for delivery in self._sending.values() if delivery.message.id == message), None)
        if sending is None:
            return
        is_over = not result.error or result.is_final
        if is_over or result.deferred:
            self._outages.add(sending.outage, turn)
        if result.deferred:
            sending.message = replace(sending.message, to=",".join(result.deferred))
        if result.deferred or not is_over:
            pause_us = min(RETRY_MAX_US, RETRY_US << min(sending.tries, 20))
            sending.tries += 1
            sending.due_boot_us = turn.now.boot_us + max(pause_us, result.retry_after_us)
