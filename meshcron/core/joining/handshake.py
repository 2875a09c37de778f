"""What an agent says at its gate, where it knocks, and how it takes the answers of other gates.

Everybody with the key may knock. A Hello asks, and Welcome, Wait or Refused answers. Nobody believes an answer to a
question that was not asked.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.effects import Alarm, Halt, Send, SendJoinRequest
from meshcron.core.events import Found, JoinResponded
from meshcron.core.joining.admission import GATES_MAX, Admission, refusal_text
from meshcron.core.joining.clones import Clones, refusal
from meshcron.core.joining.merging import Merging
from meshcron.core.leader.leadership import Leadership
from meshcron.core.members.places import hosts_of
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import SECOND_US, Instant
from meshcron.formats import messages
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import REMOVED, Endpoint, GateMessage, Hello, MemberInfo, Profile, Refused, Wait, Welcome

REFUSED_EVERY_US = 600 * SECOND_US
"""How often an operator is told that a member refuses this agent."""

UNLED_US = 6 * SECOND_US
"""An agent that has heard no leader for this long asks some members at their gates who the members are. It may not know
the leader, or be no member any more. This is longer than an election takes, also with the times of `slow`."""

ASKED_AT_ONCE = 3
"""How many agents it asks at once. Each of them knows the members, and a busy machine should not become busier."""

LETTERS_MAX = 128
"""The longest text that the entry of a member may hold. A name has 128 bytes at most, an id, a key or a hash 64. A text
as long as a message would not fit into an entry."""


class Handshake:
    """Answers those who knock at this agent's gate, and decides where this agent knocks."""

    def __init__(self, shared: Shared, leadership: Leadership, merging: Merging) -> None:
        self._settings = settings = shared.settings
        self._state = shared.state
        self._ledger = shared.ledger
        self._ring = shared.ring
        self._obeyed = shared.runner.obeyed
        self._known = shared.known
        self._leadership = leadership
        self._merging = merging
        self._admission = Admission(
            settings.node_id,
            form_at_once=settings.form_at_once,
            expect=settings.expect,
            can_vote=settings.can_vote,
            remembers=self.remembered,
        )
        self._clones = Clones(settings.node_id, settings.incarnation, settings.start_id, shared.ring, settings.timing)
        self.is_copy = False
        """Another start of this data directory lives, and was there first. This agent ends."""
        self.refused = ""
        """Why a member refuses this agent. "" while none does, and while a leader is heard: a member that lags behind
        refuses an agent of which it has not heard yet."""
        self._refused_boot_us = 0
        self._led_boot_us = 0
        """When a leader was last heard that says that it leads."""
        self._echo = ""
        """The text that a gate wants to hear again (`Wait.nonce`)."""

    def remembered(self) -> str:
        """The cluster that this agent obeyed before and now looks for, without holding its log; "" = none. A cluster
        that it is forming does not count, though its first entry may still be on its way to the disk: other newcomers
        wait for that one."""
        return "" if self._known.cluster or self._known.is_forming() else self._obeyed.cluster

    # each turn

    def start(self, turn: Turn) -> None:
        """Begin, and form a cluster at once where there can be no other."""
        self._admission.start(turn.now.boot_us)
        self._led_boot_us = turn.now.boot_us
        self._consider_forming(turn)

    def woke(self, turn: Turn) -> None:
        if self._hears_leader(turn.now):
            self._led_boot_us = turn.now.boot_us
            self.refused = ""
        self._consider_forming(turn)
        self._knock(turn)

    def _hears_leader(self, now: Instant) -> bool:
        leader = self._leadership.leader
        beat = self._ring.beat_of(leader)
        says_so = beat is not None and beat.leader == leader and self._known.is_heard(leader, now)
        return says_so or self._leadership.ours is not None

    def next_wakeup(self, now: Instant) -> int | None:
        """The time of the next knock, or the moment to form a cluster."""
        return self._admission.next_wakeup(now, member=bool(self._known.cluster))

    def _consider_forming(self, turn: Turn) -> None:
        if not self._known.cluster and not self._ledger.voters and self._admission.should_form(turn.now.boot_us):
            self._ledger.form(turn)

    def formed(self, turn: Turn) -> None:
        """This agent has formed a cluster. Tell the agents that look for one."""
        self._admission.formed(turn.now.boot_us)

    # knocking

    def _hello_of_ours(self) -> Hello:
        return Hello(
            self._known.profile(),
            self._known.cluster,
            self._obeyed.fence.generation,
            unused=self._state.unused,
            token=self._settings.local_token,
            echo=self._echo,
            remembers=self.remembered(),
        )

    def _knock(self, turn: Turn) -> None:
        unled = turn.now.boot_us - self._led_boot_us >= UNLED_US
        asked: set[str] = set()

        def has_told(node_id: str, untried_since_boot_us: int) -> bool:
            """Whether there is nothing to ask at the gate of this agent."""
            if untried_since_boot_us and self._known.may_have_moved(node_id, untried_since_boot_us, turn.now):
                return False
            if unled and len(asked) < ASKED_AT_ONCE:
                asked.add(node_id)
                return False
            return self._known.is_in_touch(node_id, turn.now)

        self._admission.knock(self._hello_of_ours(), has_told, turn)

    def found(self, event: Found, turn: Turn) -> None:
        self._admission.found(event.host, event.port, event.node_id, turn.now.boot_us, joined=event.joined)
        self._knock(turn)

    def moved(self, turn: Turn) -> None:
        """This agent's address has changed, and others still dial the old one. Tell those that we reach at their gates
        at once. The others hear of it by mDNS, or when they knock at our gate."""
        hello = self._hello_of_ours()
        for one in self._known.roster():
            if one.endpoint is not None and one.node_id != self._settings.node_id:
                for host in reversed(hosts_of(one)):  # the last knock is the first that is made (runtime/peers/mesh.py)
                    turn.at_once(SendJoinRequest(host, one.endpoint.gate_port, hello))

    # at our gate

    def answer(self, hello: Hello, now: Instant) -> GateMessage:
        """The answer of our gate to a Hello. `heard` then does what follows from it."""
        profile, ours = self._known.profile(), self._known.cluster
        if not ours:
            return self._admission.answer_as_newcomer(profile, hello.profile.node_id, now.boot_us)
        theirs = self._claimed(hello)
        if theirs == ours and hello.generation > self._obeyed.fence.generation:
            return Wait(profile, ours, "it lives in a higher generation", unused=False)
        member = self._known.member(hello.profile.node_id)
        if why := self._why_not(hello, member):
            return Refused(why)
        judged = self._clones.judge(hello.profile, hello.echo, now.boot_us)
        if judged == "copy":
            return refusal(hello.profile.name)
        if judged:
            nonce = self._clones.nonce(now.boot_us) if judged == "unproven" else ""
            return Wait(profile, ours, "another start of this agent was heard", nonce=nonce)
        if member is not None and theirs in ("", ours):
            return self._welcome(profile)
        if theirs == ours:
            return self._no_member_any_more(hello)
        if theirs:
            why = "this is another cluster of the same key"
            return Wait(profile, ours, why, self._state.unused, led=bool(self._leadership.leader))
        holder = next((one for one in self._known.roster() if one.name == hello.profile.name), None)
        if holder is not None and self._known.is_heard(holder.node_id, now):
            return Refused(f"a member named {holder.name!r} is alive; choose another name with --name")
        if not self._settings.can_vote:
            return Wait(profile, ours, "others admit it", self._state.unused, self._admitting_gates())
        return Wait(profile, ours, "it is being admitted", self._state.unused)

    def _claimed(self, hello: Hello) -> str:
        """The cluster to which the sender says it belongs. After a start, an agent without a log knows only which
        cluster it has obeyed. If that is not ours, the name says nothing: that cluster may be gone."""
        return hello.remembers if hello.remembers == self._known.cluster else hello.cluster

    def _why_not(self, hello: Hello, member: MemberInfo | None) -> str:
        """Why the sender cannot be a member as it is; "" = it can."""
        said = hello.profile
        texts = (said.node_id, said.name, said.public_key, hello.token.sha256 if hello.token else "")
        if max(map(len, texts)) > LETTERS_MAX:
            return f"what it says of itself is longer than {LETTERS_MAX} letters; choose a shorter name with --name"
        if member is not None and member.public_key != said.public_key:
            return "this node id is known with another key; start with an empty data directory"
        if any(one.public_key == said.public_key != "" for one in self._known.roster() if one is not member):
            return "another member has this agent's key; start with an empty data directory"
        if member is not None and member.voter and not hello.cluster:
            return "it has voted here and remembers nothing of it; start with an empty data directory"
        protocol = self._leadership.protocol
        if hello.cluster in ("", self._known.cluster) and said.protocol < protocol:
            why = f"the cluster speaks protocol {protocol}, this agent only {said.protocol}"
            return f"{why}; upgrade meshcron on its machine"
        return ""

    def _welcome(self, profile: Profile) -> Welcome:
        return Welcome(
            profile=profile,
            cluster=self._known.cluster,
            generation=self._obeyed.fence.generation,
            roster_index=self._known.roster_index,
            members=self._known.roster(),
            leader=self._leadership.leader,
            last_index=self._ledger.last_index,
            last_term=self._ledger.last_term,
        )

    def _admitting_gates(self) -> tuple[Endpoint, ...]:
        """The gates of the members that may propose a newcomer, voters first."""
        able = [one for one in self._known.roster() if one.can_vote]
        able.sort(key=lambda one: (not one.voter, one.number))
        gates = [
            (at, replace(one.endpoint, host=host))
            for one in able
            if one.endpoint is not None
            for at, host in enumerate(hosts_of(one))
        ]
        gates.sort(key=lambda gate: gate[0])  # the best address of each comes before the second of any
        return tuple(gate for _, gate in gates)[:GATES_MAX]

    def _no_member_any_more(self, hello: Hello) -> Refused:
        generation = self._obeyed.fence.generation
        if hello.generation < generation:
            why = "its cluster was recovered without it: start with an empty data directory"
            return Refused(why, cluster=self._known.cluster, generation=generation)
        return Refused(REMOVED)

    def heard(self, hello: Hello, turn: Turn) -> None:
        """An agent has knocked and was answered. Do what follows from it."""
        profile, cluster = hello.profile, self._known.cluster
        if not cluster:
            if hello.cluster:
                self._admission.called(profile, turn.now.boot_us)
            else:
                self._admission.heard_newcomer(profile, hello.remembers, turn.now.boot_us)
            return
        if self._clones.judge(profile, hello.echo, turn.now.boot_us):
            self._clones.met(profile, hello.echo, turn)
            return
        member = self._known.member(profile.node_id)
        theirs = self._claimed(hello)
        recovered = theirs == cluster and hello.generation > self._obeyed.fence.generation
        if not recovered and self._why_not(hello, member):
            return  # it was refused
        if recovered or (member is not None and theirs not in ("", cluster)):
            # Only an answer to a question of ours is believed, and a gate has the cluster key: ask there.
            for host in hosts_of(profile):
                self.found(Found(host, profile.endpoint.gate_port, profile.node_id), turn)
        elif member is not None:
            self._known.learn(profile)
        elif not theirs:
            self._pass_on(messages.Admit(profile, hello.token, self._known.roster_index, gate_key=hello.gate_key), turn)
        elif theirs != cluster:
            self._merging.met(theirs, turn, unused=hello.unused)

    def _pass_on(self, request: messages.Admit, turn: Turn) -> None:
        """Pass a newcomer on to the leader, which admits it."""
        leader = self._leadership.leader
        if self._leadership.ours is not None:
            self._known.learn(request.profile)
            self._leadership.ours.admit(request, turn)
        elif leader and self._settings.can_vote:
            turn.at_once(Send(leader, request))

    # at others' gates

    def answered(self, event: JoinResponded, turn: Turn) -> None:
        message = event.message
        if isinstance(message, Welcome | Wait) and self._clones.is_ours(message.profile):
            message = refusal(self._settings.name)
        match message:
            case Welcome() as welcome:
                if self._clones.judge(welcome.profile, "", turn.now.boot_us):
                    return  # where it listens is no place to dial; it hears so when it knocks
                self._admission.answered(event.host, event.port, welcome.profile, turn, cluster=welcome.cluster)
                self._welcomed(welcome, event.host, turn)
            case Wait() as wait:
                if wait.nonce and wait.nonce != self._echo:
                    self._echo = wait.nonce
                    turn.at_once(SendJoinRequest(event.host, event.port, self._hello_of_ours()))
                    return
                self._admission.answered(event.host, event.port, wait.profile, turn, cluster=wait.cluster)
                self._told_to_wait(wait, turn)
            case Refused() as no:
                self._refused(no, turn)
            case _:
                return

    def _welcomed(self, welcome: Welcome, host: str, turn: Turn) -> None:
        """The gate of a member, at `host`, takes this agent for a member, too."""
        cluster = self._known.cluster
        if self._known.is_forming() or (cluster and welcome.cluster != cluster):
            return
        if cluster:
            if self._merging.outlived(welcome.generation, turn):
                return
        else:
            self._obeyed.enter(welcome.cluster, welcome.generation, turn)
        if welcome.generation < self._obeyed.fence.generation:
            return
        self.refused = ""
        self._known.learn(welcome.profile, host)
        news = messages.RosterNews(
            fence=Fence(), cluster=welcome.cluster, roster_index=welcome.roster_index, members=welcome.members
        )
        self._known.take_news(news)

    def _told_to_wait(self, wait: Wait, turn: Turn) -> None:
        for gate in wait.gates[:GATES_MAX]:
            self._admission.learn(gate.host, gate.gate_port, "", turn.now.boot_us)
        if self._known.cluster:
            self._merging.told_to_wait(wait, turn)
        elif wait.cluster:
            self._admission.heard_of_cluster(turn.now.boot_us)
        else:
            self._admission.heard_newcomer(wait.profile, wait.remembers, turn.now.boot_us)

    def _refused(self, no: Refused, turn: Turn) -> None:
        cluster = self._known.cluster or self._obeyed.cluster
        if no.is_copy:
            self.is_copy = True
            turn.at_once(Halt(no.why))
        elif cluster and no.cluster == cluster and no.generation > self._obeyed.fence.generation:
            self._merging.outlived(no.generation, turn, expelled=True)
        else:
            self._admission.heard_of_cluster(turn.now.boot_us)
            self.refused = "" if self._hears_leader(turn.now) else refusal_text(no)
            if turn.now.boot_us >= self._refused_boot_us:
                self._refused_boot_us = turn.now.boot_us + REFUSED_EVERY_US
                turn.at_once(Alarm("refused", refusal_text(no)))
