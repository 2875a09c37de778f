"""The invariants of standalone jobs: 34 to 36, and 8 and 10 for starts that have no order and at first no record."""

from __future__ import annotations

from collections import Counter, defaultdict

from msgspec import Struct

from meshcron.core.due_ticks import next_tick
from meshcron.core.schedule.job_schedule import job_schedule, without_jitter_us
from meshcron.core.standalone import backlog, definitions
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.model import Execution, Job, Status, has_tags
from meshcron.domain.reasons import Reason, reason_of
from meshcron.domain.standalone import merged_counts
from tests.simulation.clock_rules import is_fixed_time

WAIT_US = 8 * SECOND_US
"""How long a holder may wait for the leader after a start, a suspend or a jump of its clock."""

ON_TIME_US = SECOND_US

REPORTED_US = 3 * SECOND_US
"""How long a result may take to reach the leader's disk when there are no faults."""

REPEAT_US = 5 * MINUTE_US
"""26: after a step back of this size, a real-time job repeats its ticks."""


def is_of_a_holder(execution):
    """Whether an execution belongs to a standalone run, which a machine has started by itself."""
    return "-s" in execution.run_id


def is_reported(world, leader):
    """Whether the members have their current standalone jobs, run none, and have reported all but skipped ticks."""
    for host in (one for one in world.hosts if one.is_up and world.local.uids):
        member, held = leader.agent.state.member_of(host.node_id), host.agent.standalone
        if member and (
            held.digest != leader.agent.shared.definitions.digest_on(member.number)
            or any(hold.mark.running or hold.mark.stage != "active" for hold in held.holds.values())
            or any(one.kind != "skipped" or one.merged for some in held.backlog.reports.values() for one in some)
        ):
            return False
    return True


class Start(Struct, frozen=True):
    """The start of a tick's first attempt."""

    host: object
    name: str
    node_id: str
    id: str
    at_us: int
    back_us: int
    """By how much the host's clock had been set back until then."""
    job: Job | None
    """The holder's definition; None = the leader has ordered it."""


class Machine:
    """The events on one host that excuse a late or repeated start."""

    def __init__(self):
        self.calm_us = self.started_us = self.back_us = 0
        self.is_full = self.is_turned = False
        self.due = {}
        """By uid: the definition and the local pause that were last seen, and the next tick to check."""
        self.ended_us = {}
        """By uid: when a process of the job last ended."""
        self.blocked = set()
        """The uids of the jobs that may not take a free slot."""
        self.blocked_us = {}
        """By uid: when the job was last blocked."""


class LocalStarts:
    """Tracks the holders of standalone jobs, and checks the runs that they start."""

    def __init__(self, world):
        self._world = world
        self.uids = set()
        """The jobs that are or were standalone. Their ticks have a record for each machine."""
        self._granted = set()
        """The uid, the node id and the grant of each committed holder."""
        self._unmatched = defaultdict(list)
        """By the id of a record of ticks that no machine matched: the log index and the last tick of each version."""
        self._timings = defaultdict(set)
        self._machines = defaultdict(Machine)
        self._ahead_us = 0
        """How far any clock has been ahead of the true time."""
        self._decided = {}
        """The host, the definition and the last activity of each local start, by execution id."""
        self._starts = defaultdict(list)
        """The starts so far, by job uid and tick."""

    def committed(self, state):
        self.uids |= state.holders.jobs
        for uid in self.uids & state.jobs.keys():
            self._timings[uid].add(state.jobs[uid].job.timing)
        for holders in state.holders.by_job.values():
            self._granted.update((one.uid, one.node_id, one.grant) for one in holders.values() if one.grant)

    def recorded(self, index, record):
        """Note a record that the entry `index` has written or extended."""
        if record.until_wall_us and reason_of(record.reason) is Reason.NO_MATCHING_AGENT:
            self._unmatched[record.id].append((index, record.until_wall_us))

    # What happens to a machine

    def disturb(self, host, for_us=WAIT_US):
        machine = self._machines[host]
        machine.calm_us = max(machine.calm_us, self._world.now_us + for_us)

    def agent_started(self, host):
        self.disturb(host)
        self._machines[host].started_us, self._machines[host].due = self._world.now_us, {}

    def clock_turned(self, host, by_us):
        self.disturb(host, WAIT_US + SECOND_US)  # the agent looks at its clock once a second
        machine = self._machines[host]
        machine.back_us, machine.is_turned, machine.due = machine.back_us + max(0, -by_us), True, {}
        self._ahead_us = max(self._ahead_us, host.now().wall_us + max(0, -by_us) - self._world.true_wall_us)

    def ended(self, host, execution_id):
        self._machines[host].ended_us[self._world.latest_records[execution_id].uid] = self._world.now_us
        if execution_id in self._decided:
            self._decided[execution_id] = *self._decided[execution_id][:2], self._world.now_us

    # After each event of a holder

    def watch(self, host):
        machine, agent = self._machines[host], host.agent
        was_full, machine.is_full = machine.is_full, not agent.runner.slots.has_free or agent.runner.stopping
        if was_full or machine.is_full:
            self.disturb(host, 0)
        wall_us = host.now().wall_us
        holds, blocks = agent.standalone.holds, agent.runner.slots.blocks
        was_blocked = machine.blocked
        machine.blocked = {uid for uid, hold in holds.items() if hold.definition and blocks(hold.spec)}
        machine.blocked_us.update(dict.fromkeys(was_blocked | machine.blocked, self._world.now_us))
        for uid, hold in agent.standalone.holds.items():
            for id_, start in hold.mark.running.items():
                execution = self._world.latest_records.get(
                    id_
                )  # a crash before the write lets another tick have the same id
                if execution is None or (
                    execution.scheduled_wall_us != start.tick_wall_us and id_ not in host.disk.taken
                ):
                    self._note_decision(host, hold, id_)
            if hold.definition:
                self._check_on_time(host, hold, wall_us)
            kept, needed = len(agent.standalone.backlog.reports.get(uid, ())), 2 * host.slots + 2
            assert kept <= max(definitions.KEPT_MAX, needed), f"36: {host.name} keeps {kept} reports of one job"
        most = max(backlog.REPORTS_MAX, len(agent.standalone.holds) * (2 * host.slots + 2))
        assert agent.standalone.backlog.count <= most, f"36: {host.name} keeps more than {most} reports"

    def _note_decision(self, host, hold, id_):
        """8: a start without an order belongs to a committed holder. It then counts as ordered."""
        world, order = self._world, host.agent.runner._seen[id_].order
        is_granted = (order.uid, host.node_id, hold.mark.grant) in self._granted
        assert is_granted, f"8: {host.name} starts {order.run_id} and is no committed holder"
        self._decided[id_] = host, hold.definition, world.now_us
        world.intended.add(id_)
        world.execution_checks.ordered[id_] = len(world.execution_checks.ordered)
        if hold.state.job.concurrency == "forbid":
            world.execution_checks.alone.add(id_)
        world.latest_records[id_] = Execution(
            id=id_,
            uid=order.uid,
            run_id=order.run_id,
            index=0,
            revision=order.revision,
            attempt=1,
            trigger="catch_up" if hold.mark.running[id_].is_catch_up else "schedule",
            scheduled_wall_us=order.scheduled_wall_us,
            due_cluster_us=0,
            start_by_cluster_us=0,
            node_id=host.node_id,
            agent=host.name,
            status=Status.RUNNING,
        )

    def _check_on_time(self, host, hold, wall_us):
        """35: each tick has started a second later, unless it is suppressed or the machine itself was disturbed.

        A tick that some clock has already shown is left out, because the job may have decided it then.
        """
        world, machine, definition = self._world, self._machines[host], hold.definition
        seen, paused, tick = machine.due.get(definition.uid, (None, None, 0))
        if seen is not definition or paused != hold.mark.paused:
            shown_us = max(world.true_wall_us + self._ahead_us, *(one.now().wall_us for one in world.hosts))
            tick = max(shown_us + ON_TIME_US, definition.since_wall_us)
        elif not 0 < tick < wall_us - ON_TIME_US:
            return
        elif not any(one.host is host for one in self._starts[definition.uid, tick]):
            due_us = world.now_us - (wall_us - tick) - SECOND_US // 10
            is_running = any(world.latest_records[id_].uid == definition.uid for id_ in host.processes)
            was_busy = is_running or machine.ended_us.get(definition.uid, 0) >= due_us
            calm_us = max(machine.calm_us, machine.blocked_us.get(definition.uid, 0))
            is_excused = calm_us >= due_us or (was_busy and definition.job.concurrency == "forbid")
            is_excused = is_excused or self._has_run_with_another_delay(host, definition, tick)
            assert is_excused or hold.quiet(hold.state, tick), f"35: {host.name} has not started the tick {tick}"
        machine.due[definition.uid] = definition, hold.mark.paused, _tick_after(definition, tick)

    def _has_run_with_another_delay(self, host, definition, tick):
        """Whether the job has started the scheduled time of a tick before an edit of the jitter has moved that tick."""
        plain_us = without_jitter_us(definition.job, definition.created_wall_us, tick)
        is_passed_over = plain_us <= definition.since_wall_us and definition.first_wall_us not in (None, tick)
        earlier = (self._starts[definition.uid, at_us] for at_us in range(plain_us, tick, SECOND_US))
        return is_passed_over or any(start.host is host for starts in earlier for start in starts)

    # At each start

    def check_start(self, host, execution):
        """34: a tick starts once on a machine, and not on both sides of a move."""
        if execution.attempt > 1 or execution.is_check or execution.trigger not in ("schedule", "catch_up"):
            return
        definition = self._decided[execution.id][1] if execution.is_local else None
        back_us, job = self._machines[host].back_us, definition and definition.job
        start = Start(host, host.name, host.node_id, execution.id, self._world.now_us, back_us, job)
        earlier = self._starts[execution.uid, execution.scheduled_wall_us]
        for before in (one for one in earlier if one.job or job):
            if before.name == start.name:
                is_fixed = job and is_fixed_time(job, definition.created_wall_us, execution.scheduled_wall_us)
                is_right = self._is_forgotten(before, start) or (
                    self._is_another_time(before, start)
                    and not (is_fixed and self._has_one_mark(execution.uid, before))
                )
                assert is_right, f"34: {start.name} starts the tick {execution.scheduled_wall_us} twice"
            elif not self._are_both_chosen(before, start):
                is_right = self._is_another_time(before, start) or self._is_removed(before) or self._is_removed(start)
                assert is_right, (
                    f"34: the tick {execution.scheduled_wall_us} starts on {before.name} and on {start.name}"
                )
        earlier.append(start)

    def _has_one_mark(self, uid, start):
        return start.job and sum(one[:2] == (uid, start.node_id) for one in self._granted) == 1

    def _is_another_time(self, before, start):
        """Whether the clocks showed the tick a second time, more than five minutes later or after such a step."""
        back_us = start.back_us - before.back_us if start.host is before.host else 0
        return max(back_us, start.at_us - before.at_us if self._world.clocks_turned else 0) >= REPEAT_US

    def _is_forgotten(self, before, start):
        """Whether the machine had no way to learn of its earlier start."""
        world = self._world
        if before.node_id != start.node_id:
            return start.back_us > before.back_us or self._is_removed(start)
        if not world.rolled_back:
            return False
        has_waited = world.now_us - self._machines[start.host].started_us >= WAIT_US
        is_alone = has_waited and not start.host.agent.standalone._heard[1]
        return is_alone or world.record(before.id) is None

    def _is_removed(self, start):
        states = [one.agent.state for one in self._world.hosts if one.is_up and one.agent.is_replica]
        newest = max(states, key=lambda one: (one.generation, one.applied), default=None)
        return newest is not None and newest.member_of(start.node_id) is None

    def _are_both_chosen(self, one, other):
        """Whether both machines hold the job under one of the two definitions."""
        if not (one.job and other.job):
            return False
        return one.job.tags == other.job.tags or any(
            has_tags(first.job.tags or {}, second.host.tags, second.host.facts)
            for first, second in ((one, other), (other, one))
        )

    # At the end of the quiet phase

    def check_healed(self, leader):
        """Check the holders that are still members. A recovery or an old disk may have lost any report."""
        world, state = self._world, leader.agent.state
        if not self.uids or state.generation or world.rolled_back:
            return
        records, unmatched = defaultdict(list), defaultdict(list)
        for one in leader.disk.history.values():
            if one.is_local:
                records[one.uid, one.node_id].append(one)
            elif one.id in self._unmatched:
                unmatched[one.uid].append(one)
        for host in (one for one in world.hosts if one.is_up and state.member_of(one.node_id)):
            for uid in sorted(self.uids & state.jobs.keys() - world.execution_checks.pruned):
                self._check_counted(host, uid, records[uid, host.node_id])
                others = [
                    one for key, some in records.items() if key[0] == uid for one in some if key[1] != host.node_id
                ]
                self._check_covered(host, state.jobs[uid], records[uid, host.node_id], unmatched[uid], others)
            listed = state.holders.on(state.member_of(host.node_id).number)
            held = {uid for uid, hold in host.agent.standalone.holds.items() if hold.definition}
            active = {one.uid for one in listed if one.stage == "active"}
            assert held == active, f"35: {host.name} runs the jobs {held} instead of {active}"

    def _check_counted(self, host, uid, records):
        """36: each start has its own record, or is one of the runs that a merged record counts."""
        world, own = self._world, {one.id: one for one in records}
        merged = sum(counts.succeeded + counts.failed for one in records if (counts := merged_counts(one.reason)))
        without = recent = 0
        for id_, (_, definition, active_us) in self._decided.items():
            is_over = id_ not in host.processes and world.now_us - active_us > REPORTED_US
            if definition.uid == uid and id_ in host.disk.taken and is_over:
                without += id_ not in own
                is_known = id_ not in own or id_ not in host.ended or own[id_].finished_wall_us
                assert is_known, f"36: the result of {own[id_].run_id} is not recorded"
            elif definition.uid == uid and id_ in host.ended:  # its report may have arrived already
                recent += id_ not in own
        message = f"36: {without} starts on {host.name} have no record, and {merged} are merged"
        assert without <= merged <= without + recent, message

    def _check_covered(self, host, job, records, unmatched, others):
        """10: while a machine holds a job and its clock is right, each tick has one decision there.

        A leader whose clock is ahead may have skipped some as `unmatched` before the machine got the job. A former
        holder whose clock was ahead may have decided some, in its records among `others`.
        """
        grants = [one[2] for one in self._granted if one[:2] == (job.uid, host.node_id)]
        if self._machines[host].is_turned or len(self._timings[job.uid]) > 1 or len(grants) != 1 or not records:
            return
        singles = Counter(one.scheduled_wall_us for one in records if one.count == 1 and not merged_counts(one.reason))
        assert max(singles.values(), default=1) == 1, f"10: a tick of {job.job.name} has two records on {host.name}"
        ranges = [(one.scheduled_wall_us, one.until_wall_us) for one in records if one.until_wall_us]
        ranges += [
            (one.scheduled_wall_us, until_wall_us)
            for one in unmatched
            for index, until_wall_us in self._unmatched[one.id]
            if index < grants[0]  # until a recovery, a grant is the index of its entry
        ]
        ranges += [
            (one.scheduled_wall_us, max(one.scheduled_wall_us, one.until_wall_us))
            for one in others
            if one.index < grants[0]
        ]
        started = {
            tick for (uid, tick), some in self._starts.items() if uid == job.uid for one in some if one.host is host
        }
        tick, last = min(one.scheduled_wall_us for one in records), max(one.scheduled_wall_us for one in records)
        while 0 < tick < last:
            is_decided = tick in singles or tick in started or any(first <= tick <= until for first, until in ranges)
            assert is_decided, f"10: the tick {tick} of {job.job.name} has no record on {host.name}"
            tick = _tick_after(job, tick)


def _tick_after(defined, wall_us):
    return next_tick(job_schedule(defined.job, defined.created_wall_us), defined.job, wall_us)
