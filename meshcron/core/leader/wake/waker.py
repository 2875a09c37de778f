"""Decides when to send Wake-on-LAN packets, and which machines count as woken for a run.

Each packet is committed before it is sent. So the next leader keeps the pace, and knows for which runs a machine was
woken.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from meshcron.core.effects import Send
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.leader.placement.neighbors import NO_MAC
from meshcron.core.leader.placement.selector import Candidate
from meshcron.core.leader.waiting.rollouts import rebooting
from meshcron.core.leader.wake import woken
from meshcron.core.leader.wake.demands import Demands
from meshcron.core.leader.wake.job_reboots import JobReboots
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.model import Instant, Member
from meshcron.domain.notices import is_sometimes_offline
from meshcron.errors import Conflict, NoLeader
from meshcron.formats import entries
from meshcron.formats.messages import WakeUp
from meshcron.formats.wake import MAC_TAG, RUNS_MAX, Wake

OFFLINE_US = 2 * MINUTE_US
"""How long a machine that may be rebooting must be offline before it is woken for a run. It starts within this time,
and must not count as woken."""

REPEAT_MIN_US = 10 * SECOND_US
REPEAT_MAX_US = 5 * MINUTE_US
"""The limits of the pause between two packets for a machine. The pause doubles."""

MACHINES_MAX = 20
"""The maximum number of machines in one entry. The rest follow a second later."""


class Waker:
    """Wakes machines during one leader term."""

    def __init__(self, shared: Shared, intents: IntentBuilder, guard: JobGuard) -> None:
        self._guard = guard
        self._state = shared.state
        self._clock = shared.clock
        self._ledger = shared.ledger
        self._ring = shared.ring
        self._woken = woken.Woken(shared)
        self._reboots = JobReboots(shared)
        self._intents = intents
        self._proposed_index = 0
        self._previous: dict[int, Wake] = {}
        """The attempt before the one that is under way, by member number."""
        self._names: tuple[tuple[str, Instant], str] | None = None
        """The last result of `woken` with its arguments. The orders of a run on many machines all need it."""

    def watch(self, turn: Turn) -> None:
        """Propose the packets that are due, and end the attempts whose machine is online. Call this once a second."""
        state, now = self._state, turn.now
        if self._proposed_index > state.applied.index or not self._ledger.can_propose(now.boot_us):
            return
        tried = (state.members[number] for number, wake in state.wakes.machines.items() if not wake.is_over)
        online = tuple(sorted(member.number for member in tried if self._woken.is_online(member.node_id, now)))
        items = (*self._reboots.advance(now), *self._restore_previous(online, now), *self._plan_due_steps(now))
        if items or online:
            self._proposed_index = self._ledger.propose(entries.MachinesWake(items, online=online), turn)

    def _restore_previous(self, online: Sequence[int], now: Instant) -> Iterator[entries.WakeItem]:
        """Restore the previous attempt for each machine that was only unreachable, and so is still on because of it."""
        for number in online:
            member, wake = self._state.members[number], self._state.wakes.machines[number]
            previous = self._previous.pop(number, None)
            if previous is None or wake.is_manual or self._woken.has_woken(member, wake, now):
                continue
            if self._woken.has_woken(member, previous, now):
                yield entries.WakeItem(previous, wake.last_us, ())

    def _plan_due_steps(self, now: Instant) -> tuple[entries.WakeItem, ...]:
        if not self._state.wakes.jobs or not self._ring.failed:
            return ()
        demands = Demands(self._state, self._clock, self._ring, self._intents, now).find(self._guard)
        excused = rebooting(self._state) if demands else set()
        due = (
            self._plan_next_step(candidate, run_ids, now)
            for candidate, run_ids in demands.values()
            if candidate.node_id not in excused
        )
        return tuple(filter(None, due))[:MACHINES_MAX]

    def _plan_next_step(self, target: Candidate, run_ids: Sequence[str], now: Instant) -> entries.WakeItem | None:
        """Return the next step of the attempt to wake a machine: a packet, or more runs. None = nothing is due."""
        now_us, old = self._clock.cluster_us(now), self._state.wakes.machines.get(target.number)
        if not self._is_asleep(target, old, now) or not (senders := self._senders(target, now)):
            return None
        if old is not None and old.is_over:
            self._previous[target.number] = old
        if old is None or old.is_over or now_us - old.last_us > 2 * REPEAT_MAX_US:
            wake = Wake(target.number, now_us, now_us)
        elif now_us - old.last_us >= min(max(old.last_us - old.first_us, REPEAT_MIN_US), REPEAT_MAX_US):
            wake = replace(old, last_us=now_us)
        else:
            wake, senders = old, ()
        if not wake.is_manual and now_us <= wake.first_us + woken.POWER_ON_US:
            wake = replace(wake, run_ids=tuple(dict.fromkeys((*wake.run_ids, *run_ids)))[:RUNS_MAX])
        return None if wake == old else entries.WakeItem(wake, old.last_us if old else 0, senders)

    def _is_asleep(self, target: Candidate, old: Wake | None, now: Instant) -> bool:
        """Whether an offline machine is taken to be asleep or off, rather than rebooting.

        A reboot stops the agent first, and a suspend does not. So a machine with `sometimes_offline` is asleep at once,
        unless its agent was stopped by something other than `when_idle`.
        """
        if self._ring.silent_us(target.node_id, now.boot_us) >= OFFLINE_US:
            return True
        beat = self._ring.beat_of(target.node_id)
        if beat is None or not is_sometimes_offline(target.facts) or self._woken.is_online(target.node_id, now):
            return False
        if not beat.stopping or (old and not old.is_over):
            return True
        done_us = beat.idle.done_us if beat.idle else 0
        return old is not None and done_us == old.first_us and self._woken.began_after(target.node_id, old, now)

    def _senders(self, target: Candidate, now: Instant) -> tuple[int, ...]:
        return self._intents.neighbors.senders(target, self._clock.cluster_us(now) // SECOND_US)

    def manual(self, member: Member, now: Instant) -> entries.MachinesWake:
        """Build the entry for a user's request to wake a machine. Raises Conflict and NoLeader."""
        target = next((candidate for candidate in self._intents.candidates if candidate.number == member.number), None)
        if member.leaving:
            raise Conflict("name", f"cannot wake {member.name}: it is leaving the cluster")
        if target is None:
            raise NoLeader("the leader is still waiting to hear from the machines; try again")
        is_online = self._woken.is_online(member.node_id, now)
        if not is_online and (why := self._intents.neighbors.obstacle(target)):
            hint = "switch it on once: its agent must be up to date, and on an IPv4 network with broadcasts"
            hint = hint if why == NO_MAC else "the packet cannot cross routers, so start an agent on that network"
            raise Conflict("name", f"cannot wake {member.name}: {why}", hint)
        now_us = self._clock.cluster_us(now)
        wake = Wake(member.number, now_us, now_us, is_manual=True)
        return entries.MachinesWake((entries.WakeItem(wake, 0, () if is_online else self._senders(target, now)),))

    def on_entry_applied(self, entry: entries.MachinesWake, turn: Turn) -> None:
        """Ask the neighbors to send the packets of a committed entry."""
        members = self._state.members
        facts = {candidate.number: candidate.facts for candidate in self._intents.candidates}
        for item in entry.items:
            number = item.wake.number
            if self._state.wakes.machines.get(number) == item.wake and MAC_TAG in facts.get(number, ()):
                request = WakeUp(members[number].name, facts[number][MAC_TAG])
                for sender in filter(None, map(members.get, item.senders)):
                    turn.at_once(Send(sender.node_id, request))

    def woken(self, run_id: str, now: Instant) -> str:
        """Return the names of the machines that were woken for a run and have been on ever since, with spaces between.

        A job may power them off, so a machine is left out in case of doubt.
        """
        wakes = self._state.wakes
        if run_id not in wakes.runs:
            return ""
        if self._names is None or self._names[0] != (run_id, now):
            members = (self._state.members[number] for number in wakes.runs[run_id])
            names = (
                member.name for member in members if self._woken.has_woken(member, wakes.machines[member.number], now)
            )
            self._names = (run_id, now), " ".join(sorted(names))
        return self._names[1]
