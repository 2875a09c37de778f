"""Decides whether this agent follows a later generation of its cluster, which a restore or a recovery has begun.

Following discards this agent's data. So it refuses if that data is the newer one, and the generation is a *rival*.
"""

from __future__ import annotations

from meshcron.core.effects import Alarm, SendJoinRequest
from meshcron.core.leader.leadership import Leadership
from meshcron.core.members.continuity import ELECTION_US
from meshcron.core.members.places import hosts_of
from meshcron.core.rollbacks.evidence import RollbackEvidence
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import DAY_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Instant
from meshcron.domain.pauses import time_words
from meshcron.formats.continuity import Age, Rival
from meshcron.formats.ledger_messages import Origin, generation_number
from meshcron.formats.messages import Hello, MemberInfo, Profile, Refused, Welcome

ASK_EVERY_US = SECOND_US // 4
"""The minimum interval between the join requests that check a claim of a later generation."""

UNCLEAR_US = MINUTE_US
"""How long an unclear case lasts before it is reported. A machine that has just booted soon sets its clock."""

WARN_US = 3 * DAY_US
"""How long a rival is a warning."""


def describe(rival: Rival) -> str:
    """Return the warning about a rival, with the remedy."""
    found = f"data of this cluster was restored or recovered elsewhere, found at {rival.host}"
    found += f" on {time_words(rival.found_wall_us)}"
    if rival.is_unclear:
        return (
            f"{found}. It is unclear which data is newer, so both clusters run the jobs. Try: correct the clocks on "
            "both sides. Or stop the agents whose data you want to give up, and add these machines again"
        )
    return (
        f"older {found}. This cluster keeps its newer data, and stops the other agents while it has a leader. Jobs may "
        'have run twice. Try: "meshcron status" on that machine, which says how to go on'
    )


class Rivals:
    """Judges each later generation that this agent meets, and records those that it does not follow."""

    def __init__(self, shared: Shared, leadership: Leadership, evidence: RollbackEvidence) -> None:
        self._state = shared.state
        self._newer_data = shared.newer_data
        self._evidence = evidence
        self._node_id = shared.settings.node_id
        self._fencing = shared.runner.fencing
        self._known = shared.known
        self._successor = shared.successor
        self._record = shared.continuity
        self._leadership = leadership
        self._asked_boot_us = -ASK_EVERY_US
        self._unclear_boot_us: dict[int, int] = {}
        """When each unclear generation was first met."""

    def warnings(self, now: Instant) -> dict[Rival, str]:
        """Return the text for each recent rival."""
        rivals = self._record.shared.rivals
        return {rival: describe(rival) for rival in rivals if now.wall_us < rival.found_wall_us + WARN_US}

    def is_refused(self, hello: Hello) -> bool:
        """Whether the sender of a join request is in a generation that this cluster is certain not to follow."""
        rival = self._record.rival(hello.generation)
        is_reported = rival is not None and not rival.is_unclear and self._known.is_replica  # the leader learns of it
        return is_reported or self._began_on_removed(hello.origin)

    def ask(self, claimant: Profile | MemberInfo, hello: Hello, turn: Turn) -> None:
        """Send `hello` to an agent that claims a later generation. Only a response is trusted, and has the age."""
        if claimant.endpoint is not None and turn.now.boot_us >= self._asked_boot_us + ASK_EVERY_US:
            self._asked_boot_us = turn.now.boot_us
            for host in hosts_of(claimant):
                turn.at_once(SendJoinRequest(host, claimant.endpoint.gate_port, hello))

    def on_join_request(self, theirs: Hello, ours: Hello, turn: Turn) -> None:
        """Handle a join request from a later generation: check its claim with `ours`, or record the refusal."""
        if not self.is_refused(theirs):
            self.ask(theirs.profile, ours, turn)
        elif self._known.member(theirs.profile.node_id) is None:  # a member may be a worker, whose word does not count
            self._add(theirs.generation, next(iter(hosts_of(theirs.profile)), ""), turn)

    def check_may_follow(self, response: Welcome | Refused, host: str, turn: Turn) -> bool:
        """Whether this agent may follow the later generation in a response from `host`. If not, it records a rival."""
        self._leadership.record_continuity(turn)
        generation, now_us = response.generation, turn.now.boot_us
        is_newer_here = self._has_newer_data(generation, response.origin, response.age, turn.now)
        if not is_newer_here and self._is_older_adoption(response.origin):
            if self._evidence.only_voter and not (self._record.is_led and is_newer_here is False):
                if self._record.unled_us(turn.now) >= ELECTION_US:  # until then, the original may still turn up
                    self._evidence.leave(turn, adopted_generation=generation)
                return False
            is_newer_here = True
        if is_newer_here:
            self._add(generation, host, turn)
        elif is_newer_here is None and now_us - self._unclear_boot_us.setdefault(generation, now_us) >= UNCLEAR_US:
            self._add(generation, host, turn, is_unclear=True)
        return is_newer_here is False

    def _has_newer_data(self, generation: int, origin: Origin | None, age: Age | None, now: Instant) -> bool | None:
        """Whether this cluster has data that a later generation lacks, and must keep it. None if that is unclear."""
        rival = self._record.rival(generation)
        if (rival is not None and not rival.is_unclear) or self._began_on_removed(origin):
            return True
        if self._is_takeover(generation, origin) or self._successor.yielded_to:
            return False  # this cluster's only voter was rolled back, so the data here is the older one
        if age is None:
            return False if self._record.unled_us(now) >= ELECTION_US else None
        if self._record.has_lost_time(age, now):
            # The only voter was rolled back after its replica was recovered. In other cases, a clock may have jumped.
            return False if age.is_exact and origin is not None and self._known.voters == (self._node_id,) else None
        return self._record.had_leader(age, now)

    def _is_takeover(self, generation: int, origin: Origin | None) -> bool:
        """Whether a later generation is a takeover from this agent's, which an adoption may have begun."""
        ours = self._fencing.fence.generation
        is_next = generation_number(generation) > generation_number(ours)
        return origin is not None and origin.is_takeover and origin.generation <= ours and is_next

    def _is_older_adoption(self, origin: Origin | None) -> bool:
        """Whether a generation began with an adopted directory that lacks entries of this replica.

        Unlike a restore, an adoption is no decision to give up data.
        """
        if origin is None or not origin.adopted_index or not self._known.is_replica:
            return False
        return origin.adopted_index < self._state.applied.index or self._newer_data.kept is not None

    def _began_on_removed(self, origin: Origin | None) -> bool:
        """Whether a generation began on a member that this cluster has removed."""
        if origin is None or origin.generation != self._fencing.fence.generation:
            return False
        if origin.is_takeover or origin.adopted_index:
            return False  # the member may have joined since the snapshot, or has a new node ID
        if self._known.roster_index < origin.roster_index:
            return False  # the member may have joined while this agent was offline
        return self._known.member(origin.node_id) is None

    def _add(self, generation: int, host: str, turn: Turn, *, is_unclear: bool = False) -> None:
        known = self._record.rival(generation)
        if known is None or known.is_unclear > is_unclear:
            rival = Rival(is_unclear, turn.now.wall_us, generation, host)
            self._record.add_rival(rival, turn)
            turn.at_once(Alarm("recovery_refused", describe(rival)))
