"""Knows the members: from this agent's own log, or from agents that hold the log."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.state.state import State
from meshcron.core.effects import Connect
from meshcron.core.ledger.interface import Voting
from meshcron.core.ledger.voters import log_holders
from meshcron.core.members.places import Places
from meshcron.core.members.ring import Ring, to_hear
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.domain.model import Instant, effective_tags
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import ADDRESSES_MAX, Endpoint, MemberInfo, Profile, RosterNews

OUTLIVED_ROSTER = 1
"""A roster index for what an earlier generation said of the members. It is older than anything that the higher one
says."""


class KnownMembers:
    """The members of the cluster, where they are reached, and which of them hold the log."""

    def __init__(self, settings: Settings, state: State, ledger: Voting, ring: Ring) -> None:
        self._settings = settings
        self._state = state
        self._ledger = ledger
        self._ring = ring
        self.endpoint = settings.endpoint
        """Where other agents reach this one at present."""
        self.addresses: tuple[str, ...] = ()
        """Every host at which they may reach it, the best first."""
        self.tags = settings.tags
        """The tags in this agent's configuration."""
        self.news: RosterNews | None = None
        """The members as other agents know them, where this agent holds no log or lags behind."""
        self.places = Places()
        """Where the others are."""
        self._moves = 0
        """How often this agent's own addresses changed."""
        self._roster_cache: tuple[object, tuple[MemberInfo, ...]] = (None, ())
        self._infos: dict[str, MemberInfo] = {}
        """The members by node id, as they are looked up for every message."""
        self._holders: tuple[object, frozenset[str]] = (None, frozenset())
        self._connected: Connect | None = None
        self._connect_basis: object = None

    # who

    @property
    def cluster(self) -> str:
        """The cluster's id, "" before this agent is in one."""
        return self._state.cluster or (self.news.cluster if self.news and not self.is_forming() else "")

    def is_forming(self) -> bool:
        """Whether this agent forms a cluster, and the first entry is on its way to the disk. Then it is too late to
        join another cluster, and a leader of one must not pass for the leader of the other. They meet once both are
        there."""
        return self._ledger.leads and not self._state.cluster

    @property
    def roster_index(self) -> int:
        """The last change of the members that this agent knows of."""
        return max(self._state.roster_index, self.news.roster_index if self.news else 0)

    def roster(self) -> tuple[MemberInfo, ...]:
        """Every member, as far as this agent knows."""
        news = self.news and self._newer_news()
        key = self._state.roster_index, self.places.changes, self._moves, news
        if self._roster_cache[0] != key:
            known = news.members if news is not None else self._state_infos()
            self._roster_cache = key, tuple(map(self._placed, known))
            self._infos = {one.node_id: one for one in self._roster_cache[1]}
        return self._roster_cache[1]

    def _newer_news(self) -> RosterNews | None:
        """What other agents know of the members, where that is more than our own log tells."""
        return self.news if self.news and self.news.roster_index > self._state.roster_index else None

    def _state_infos(self) -> list[MemberInfo]:
        return [
            MemberInfo(
                node_id=member.node_id,
                name=member.name,
                number=member.number,
                public_key=member.public_key,
                voter=member.voter,
                priority=member.priority,
                can_vote=member.can_vote,
                leaving=member.leaving,
                assigned_tags=tuple(self._state.assigned.get(member.name, {}).items()),
            )
            for _, member in sorted(self._state.members.items())
        ]

    def _placed(self, info: MemberInfo) -> MemberInfo:
        if info.node_id != self._settings.node_id:
            return self.places.fill(info)
        return replace(info, endpoint=self.endpoint, addresses=self.addresses, incarnation=self._settings.incarnation)

    def member(self, node_id: str) -> MemberInfo | None:
        """A member by its node id; None = removed, or never a member."""
        self.roster()
        return self._infos.get(node_id)

    @property
    def effective_tags(self) -> dict[str, str]:
        """This agent's tags, with those that admins have assigned to it."""
        ours = self.member(self._settings.node_id)
        return effective_tags(self.tags, ours.assigned_tags if ours else ())

    # whose word counts

    def can_vote(self, node_id: str) -> bool:
        """Whether a member may vote and hold the log. Only then its orders count: a worker's key commands nobody."""
        member = self.member(node_id)
        return member is not None and member.can_vote

    def log_holders(self) -> frozenset[str]:
        """The node ids of the members that hold the log. What others tell of the voters takes none of them from a
        leader: only its own log says whose copies count."""
        news = self.news and self._newer_news()
        leads = news is not None and self._ledger.leads
        key = self._state.roster_index, self._ledger.voters, leads, news, self._ring.failed
        if self._holders[0] != key:
            members = self._state.members.values() if news is None else news.members
            told = frozenset() if news is None else frozenset(one.node_id for one in news.members if one.voter)
            voters = self._ledger.voters | told if news is None or leads else told
            self._holders = key, log_holders(members, voters, self._ring.failed)
        return self._holders[1]

    @property
    def holds_log(self) -> bool:
        """Whether this agent holds the log."""
        return self._settings.node_id in self.log_holders()

    def may_hold_log(self) -> bool:
        """Whether this agent takes part in the log: it may vote, or its vote counts until the cluster has heard that it
        no longer wants to."""
        ours = self.member(self._settings.node_id)
        return self._settings.can_vote or (ours is not None and ours.can_vote)

    # who is heard

    def is_heard(self, node_id: str, now: Instant) -> bool:
        """Whether a member was heard within the last heartbeats. This agent itself always counts as heard."""
        return node_id == self._settings.node_id or self._ring.is_heard(node_id, now.boot_us)

    def is_in_touch(self, node_id: str, now: Instant) -> bool:
        """Whether a knock at a member would tell us nothing: it is heard. In a large cluster it is enough that others
        listen to it, and that we hear any of those we listen to."""
        if not self._is_lost(node_id, now):
            return True
        if self._connected is None or node_id in self._connected.dial or self.member(node_id) is None:
            return False
        return any(not self._is_lost(one, now) for one in self._connected.dial)

    def may_have_moved(self, node_id: str, named_boot_us: int, now: Instant) -> bool:
        """Whether a member is silent since a new address of it was named (at `named_boot_us`). Its machine may have
        that address instead of the one where we are connected."""
        if self.is_heard(node_id, now) or self._ring.beat_of(node_id) is None:
            return False
        return now.boot_us - self._ring.silent_us(node_id, now.boot_us) <= named_boot_us

    def unheard(self, now: Instant) -> tuple[str, ...]:
        dial = self._connected.dial if self._connected is not None else frozenset[str]()
        return tuple(sorted(one for one in dial if not self.is_heard(one, now)))

    def missing(self, now: Instant) -> frozenset[str]:
        """The members that are gone, as far as this agent can tell by itself: it listens to them and has not heard them
        for some ten seconds. Where nobody leads, there is nothing else to go by."""
        own, members = self._settings.node_id, self.roster()
        everyone = frozenset(one.node_id for one in members) - {own}
        listens = everyone if self.holds_log else to_hear(own, members, "")
        return frozenset(one for one in listens if self._ring.is_missing(one, now.boot_us))

    def _is_lost(self, node_id: str, now: Instant) -> bool:
        """Whether a member may be somewhere else: it was never heard, its process is gone, or it is silent for long. On
        a busy machine many are silent for a second or two, and to look for them would make it busier."""
        if self.is_heard(node_id, now):
            return False
        return self._ring.beat_of(node_id) is None or self._ring.is_missing(node_id, now.boot_us)

    # what this agent says of itself

    def profile(self) -> Profile:
        """How this agent describes itself to others."""
        settings = self._settings
        return Profile(
            node_id=settings.node_id,
            name=settings.name,
            public_key=settings.public_key,
            endpoint=self.endpoint,
            tags=self.tags,
            facts=settings.facts,
            incarnation=settings.incarnation,
            start_id=settings.start_id,
            boot_start=settings.boot_start,
            priority=settings.priority,
            can_vote=settings.can_vote,
            version=settings.version,
            protocol=settings.protocol_schema.protocol,
            addresses=self.addresses,
            page=settings.page,
        )

    # what others say of them

    def our_news(self, fence: Fence) -> RosterNews:
        """The members, as this agent tells them to one that knows less."""
        return RosterNews(fence=fence, cluster=self.cluster, roster_index=self.roster_index, members=self.roster())

    def take_news(self, news: RosterNews) -> None:
        """Take in the members, as an agent tells them that may vote."""
        if self.cluster not in ("", news.cluster) or self.is_forming():
            return
        old = self.news
        if old is None or news.roster_index > old.roster_index:
            self.news = news
        elif news.roster_index == old.roster_index and news.members != old.members:
            self.news = news  # the same again is no news: `roster` looks for it at each message
        for member in news.members:
            if member.node_id != self._settings.node_id:
                self.places.take(member)
        if self._ledger.votes and self._newer_news() and not self.may_hold_log():
            self._ledger.stand_back(frozenset(one.node_id for one in news.members if one.voter))

    def forget_news(self) -> None:
        """Forget what was said of the members of another cluster: this agent forms its own."""
        self.news = None

    def outlive_news(self) -> None:
        """A higher generation has begun. Whatever it says of the members is newer."""
        if self.news is not None:
            self.news = replace(self.news, roster_index=OUTLIVED_ROSTER)

    # where they are

    def learn(self, profile: Profile, at: str = "") -> None:
        """Learn from another agent where it is reached. `at`: a host at which it answered."""
        if profile.node_id != self._settings.node_id:
            self.places.learn(profile, at)

    def moved(self, endpoint: Endpoint, addresses: tuple[str, ...]) -> None:
        self.endpoint = endpoint
        self.addresses = addresses[:ADDRESSES_MAX]
        self._moves += 1

    def connect(self, generation: int, leader: str, turn: Turn) -> None:
        """Tell the shell which agents to let in and to dial, whenever that changes. An agent that holds the log is
        asked who the members are and how they do. So it hears everyone, as a voter does."""
        cluster = self.cluster
        if not cluster or (not self._settings.public_key and len(self.roster()) < 2):
            return
        members = self.roster()
        basis = cluster, generation, members, leader, self.holds_log
        if basis == self._connect_basis:
            return
        self._connect_basis = basis
        own = self._settings.node_id
        everyone = frozenset(one.node_id for one in members)
        dial = everyone - {own} if self.holds_log else to_hear(own, members, leader)
        wanted = Connect(cluster, generation, members, dial)
        if wanted != self._connected:
            self._connected = wanted
            self._ring.forget_others(everyone)
            turn.at_once(wanted)
