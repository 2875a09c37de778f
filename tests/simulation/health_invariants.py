"""Invariants 39 and 40: compares each job's status and notifications with what the model expects."""

from __future__ import annotations

from collections import defaultdict
from math import inf

from meshcron.domain.event_types import MACHINE_EVENTS
from tests.simulation.health_doubts import is_healthy, may_be_paused, may_have_ended
from tests.simulation.health_problems import OVERDUE_KINDS, Problems, standstill
from tests.simulation.real_work import ALWAYS, REMIND_S, SLACK_S, overlaps

DELIVERY_S = 6
"""How long a notification may take, including batching, with the intervals of health_seeds.py."""

PROBLEMS = ("failure", "missed")
ALL_CLEAR = ("recovery", "success")


class Verdicts:
    """Checks the invariants once a second, while the cluster has a leader."""

    def __init__(self, world, receivers):
        self._world, self._receivers = world, receivers
        self._heard = defaultdict(list)
        """The (time, notice) of each delivery, by receiver and job."""
        self._messages = set()
        self._red_since = {}
        """When each current problem was first seen, by job and problem."""
        self._green_since = {}
        """When each job became healthy; -inf = it has always been healthy."""
        self._alerts = []
        """The (time, notice) of each overdue alert that is not checked yet."""
        self._last_alert = {}
        """When the last checked alert was delivered, by job and unit."""
        self.has_outage = False
        """Whether a machine was offline that is not expected to be."""

    def delivered(self, message, now):
        if message.id in self._messages:
            return
        self._messages.add(message.id)
        for notice in message.notices:
            self._heard[message.receiver, notice.job].append((now, notice))
            if message.receiver == "everything" and notice.status == "overdue":
                self._alerts.append((now, notice))
            is_false = notice.event in MACHINE_EVENTS and not self.has_outage
            assert not is_false, f"40: machines only slept, and {message.receiver} gets {notice.event}"

    def events(self, receiver, job):
        return [one.event for _, one in self._heard[receiver, job]]

    def interrupt(self):
        """Restart the delivery deadlines, because no notification is delivered while there is no leader."""
        self._red_since.clear()
        self._last_alert.clear()

    def alerted_units(self, name):
        """The units of a job that must be overdue, and whose alert has arrived."""
        overdue = (one for one in self._red_since.get(name, ()) if one.kind in OVERDUE_KINDS)
        return tuple(
            one.machine for one in overdue if self._last_alert.get((name, one.machine), 0) > one.began + SLACK_S
        )

    def check(self, work, status, now):
        name, problems = work.job.name, Problems(work, now).all()
        before = self._red_since.get(name, {})
        self._red_since[name] = {one: before.get(one, now) for one in problems}
        for problem, since in self._red_since[name].items():
            self._never_falsely_green(work, status, problem, since, now)
        self._shows_standstill(work, status, now)
        self._never_nags(work)
        if is_healthy(work, now):
            assert not problems, f"the rules contradict each other about {name} at {now}: {problems}"
            self._never_falsely_red(work, status, self._green_since.setdefault(name, -inf), now)
            self._green_since[name] = min(self._green_since[name], now)
        else:
            self._green_since[name] = inf
            self._world.happened["undecided"] += not problems

    def _subscribed(self, job, name):
        """The event types of a job that a receiver subscribes to."""
        receiver, rule = self._receivers[name], job.notify
        if not (name in rule.to if rule and rule.to is not None else receiver.every_job):
            return ()
        return rule.on if rule and rule.on is not None else receiver.on

    def _never_falsely_green(self, work, status, problem, since, now):
        job, happened = work.job, self._world.happened
        what = f"39: {job.name} is {problem.kind} on {problem.machine or 'any machine'} at {now}"
        assert status.needs_attention, f"{what}, but its status is {status.status}"
        happened[f"must be {problem.kind}"] += 1
        happened[f"must be {problem.kind} without a parent"] += any(
            overlaps(one.stopped, now, now) for one in work.parents
        )
        if now < since + DELIVERY_S:
            return
        for name, receiver in self._receivers.items():
            heard = [(at, one) for at, one in self._heard[name, job.name] if at >= problem.began]
            cleared = max((at for at, (_, one) in enumerate(heard) if one.event in ALL_CLEAR), default=-1)
            is_cleared = cleared >= 0 and heard[cleared][0] >= since + DELIVERY_S
            assert not is_cleared, f"{what}, but {name} got {heard[cleared][1].event}"
            # A ping describes a whole run. While a run does not end, the absence of pings is the alert.
            if problem.event in self._subscribed(job, name) and receiver.kind != "ping":
                about = [one for _, one in heard[cleared + 1 :] if one.event == problem.event]
                is_heard = any(problem.machine in ("", one.agent) or not one.agent for one in about)
                assert is_heard, f"{what}, but {name} has not heard of that since the last recovery"
                happened[f"must have heard of {problem.kind}"] += 1
                is_due = now > self._reminder_at(work, problem, heard[cleared + 1 :]) + DELIVERY_S
                assert not is_due, f"{what}, but {name} has not been reminded"

    @staticmethod
    def _reminder_at(work, problem, heard):
        """When an overdue alert must be repeated. It waits for a pause to end. A failed or missed run postpones it."""
        unit = problem.machine
        is_alerted = any(one.status == "overdue" and one.agent == unit for _, one in heard)
        if problem.kind not in OVERDUE_KINDS or not is_alerted:
            return inf
        last = max(at for at, one in heard if one.event == "missed" and (not unit or one.agent in ("", unit)))
        failures = [work.settled_at(one) for one in work.processes if unit in ("", one.machine) and work.may_fail(one)]
        due = max([last, work.disturbed + work.deadline, *failures]) + max(REMIND_S, work.max_age)
        return work.around.decided_at(max([due, *(end for _, end in work.interruptions(unit))]))

    def _shows_standstill(self, work, status, now):
        """A job that cannot run is not OK, and only one that the operator has stopped is paused."""
        name = work.job.name
        if expected := standstill(work, now):
            assert status.status not in ("ok", "new"), (
                f"39: {name} is {expected} at {now}, but its status is {status.status}"
            )
            self._world.happened[f"must be {expected}{' as a child' if work.parents else ''}"] += 1
        assert status.status != "paused" or may_be_paused(work, now), f"40: {name} can run at {now}, but is paused"

    def _never_nags(self, work):
        """An overdue alert is not repeated early, or while it is acknowledged."""
        name = work.job.name
        for at, notice in [one for one in self._alerts if one[1].job == name]:
            self._alerts.remove((at, notice))
            unit, what = notice.agent, f"40: {name} is reported as overdue at {at:.1f}"
            for one in work.acknowledgments:
                holds = unit in one.alerts and one.at + DELIVERY_S < at and not may_have_ended(work, unit, one.at, at)
                assert not holds, f"{what}, although that was acknowledged at {one.at:.1f}"
            last, self._last_alert[name, unit] = self._last_alert.get((name, unit)), at
            if last and not may_have_ended(work, unit, last - DELIVERY_S, at):
                is_early = at < last + max(REMIND_S, work.max_age) - DELIVERY_S
                assert not is_early, f"{what}, and also at {last:.1f}"
                self._world.happened["alert repeated"] += 1

    def _never_falsely_red(self, work, status, since, now):
        job, happened = work.job, self._world.happened
        what = f"40: {job.name} is healthy at {now}"
        # The operator may have stopped a catch-up.
        is_held = status.status == "waiting" and overlaps((*work.interruptions(""), *work.blackouts), now - 1, now)
        if status.status == "waiting" and job.concurrency == "queue" and 0 < work.max_age < inf:
            # Such a job is judged by its age alone, even while a run waits for the previous one.
            is_held |= any(one.known > now > one.start + work.period for one in work.commands(""))
        is_blacked_out = status.status == "unrunnable" and ALWAYS in job.blackout
        assert is_held or is_blacked_out or not status.is_warning, f"{what}, but its status is {status.status}"
        happened["must be green" if since == -inf else "must be green again"] += 1
        happened["must be green while asleep"] += bool(status.asleep)
        has_slept = any(name == "server" for name, _, _ in work.around.suspends)
        happened["must be green after a suspend of the only machine"] += has_slept and since == -inf
        happened["must be green during a long run"] += any(now - one.start > 10 for one in work.on("", ""))
        for name in self._receivers:
            heard = self._heard[name, job.name]
            false = [one for at, one in heard if one.event in PROBLEMS and at > since + DELIVERY_S]
            assert not false, f"{what}, but {name} got {false[0].event}: {false[0].status}, {false[0].reason}"
            if now > since + DELIVERY_S and "recovery" in self._subscribed(job, name):
                states = [one for _, one in heard if one.event in (*PROBLEMS, *ALL_CLEAR)]
                assert not states or states[-1].event in ALL_CLEAR, f"{what}, but {name} got no recovery"
                happened["must have heard of the recovery"] += bool(states) and since > -inf
