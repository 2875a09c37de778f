"""Decides who is told of what: the entry that ends a run also stores the notices about it.

Nothing is stored below protocol 3, and nothing while there is no receiver.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from meshcron.core.catalog.fold import Ended, Fold
from meshcron.core.catalog.notify.machines import MachineReports
from meshcron.core.catalog.notify.rules import Subscription, trouble_of, who_is_told
from meshcron.core.catalog.notify.run_results import Result, RunTracker
from meshcron.core.catalog.state.notice_queues import TROUBLE, QueuedNotice, is_alone, receivers_of
from meshcron.core.catalog.state.notice_runs import kind_of, outcome_of
from meshcron.core.catalog.state.notice_tracks import DURATIONS_MAX, TRACK, Track
from meshcron.core.catalog.state.state import JobState, json_text
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.notices import EventType, Notice
from meshcron.domain.reasons import Reason, reason_of
from meshcron.formats import entries
from meshcron.formats.rows import Drop, MetaRow, Row

SINCE = 3
"""The protocol since which there are notifications."""

WHOLE_RUNS = 4
"""The first protocol in which pings, successes, recoveries and summaries follow the result of the whole run."""

REMINDERS = 4
"""The first protocol in which a missed tick is not reported before it is due, and NO_MACHINE only once a day."""

NO_MACHINE = frozenset({Reason.NO_MATCHING_AGENT, Reason.NOT_A_MEMBER})
"""Skip reasons that last until somebody changes the job or the cluster."""

NUMBERS = 1 << 20
"""More than the notices that one entry stores."""


def _failures_needed(job: Job) -> int:
    """How many runs must fail in a row before a failure is reported."""
    return job.notify.after if job.notify else 1


def _succeeded(track: Track, occasions: list[EventType], now_us: int) -> tuple[Track, list[EventType]]:
    """A run has succeeded. Returns the job's new track, and the events with a recovery if there is one."""
    return track.ended_well(now_us), ["recovery", *occasions] if track.is_told else occasions


def _ping_of(decisive: Execution, track: Track, job: Job) -> EventType | None:
    """What a ping reports about a run. None = nothing: the run was killed, or has not failed often enough."""
    if decisive.status is Status.SUCCESS:
        return "success"
    if trouble_of(decisive, WHOLE_RUNS) == "missed":
        return "missed"
    return "failure" if kind_of(decisive) == Status.FAILED and max(1, track.failures) >= _failures_needed(job) else None


class Notifications:
    """Looks at each applied entry, and stores the notices that follow from it."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state
        self._runs = RunTracker(fold)
        self._machines = MachineReports(fold)

    def applied(self, entry: entries.Entry) -> None:
        """An entry was applied: store what is to be told of it."""
        if isinstance(entry, entries.ResourcePut | entries.ResourceDelete):
            self._receiver_changed(entry)
        if self._state.protocol < SINCE:
            return
        if self._state.down and self._state.roster_index == self._fold.index:
            self._machines.forget_removed()
        if self._state.receivers or self._state.run_results.runs:
            now_us = self._now_us(entry)
            results = self._runs.results() if self._state.protocol >= WHOLE_RUNS else {}
            # Failures first: a run on several agents has not gone well if it has failed on one of them.
            for one in sorted(self._fold.ended, key=lambda one: one.final.status is Status.SUCCESS):
                self._ended(one, results.get(one.final.run_id), now_us)
            for result in results.values():
                self._run_ended(result, now_us)
        state = self._state
        for uid in sorted(uid for uid in self._fold.applied.touched if uid not in state.jobs):
            self._fold.rows += state.run_results.forget(uid)
            self._keep(Track(uid=uid))

    def _now_us(self, entry: entries.Entry) -> int:
        """Cluster time, as well as the entry tells it."""
        last_us, _, offset_us, _ = self._state.clock
        if isinstance(entry, entries.Skip):
            return max(last_us, entry.to_wall_us - offset_us)
        return max(last_us, getattr(entry, "cluster_us", 0))

    def _receiver_changed(self, entry: entries.ResourcePut | entries.ResourceDelete) -> None:
        kind, name = (
            (entry.kind, entry.name)
            if isinstance(entry, entries.ResourceDelete)
            else (entry.resource.kind, entry.resource.name)
        )
        if kind != "receiver":
            return
        self._state.receivers.pop(name, None)
        resource = self._state.resources.get((kind, name))
        if resource is None:
            self._store(self._state.notices.forget(name) + self._state.summaries.forget(name))
        elif not self._state.is_drill:
            self._state.receivers |= receivers_of([resource])
            self._store(self._state.notices.retry_now(name))
            if name not in self._state.receivers or not self._state.receivers[name].digest:
                self._store(self._state.summaries.forget(name))

    # the results of runs

    def _run_ended(self, result: Result, now_us: int) -> None:
        """Report the result of a run to pings, and count it for summaries."""
        job, final = result.about.job, result.about.final
        told, outcome = list(who_is_told(self._state.receivers, job.job)), outcome_of(final)
        if outcome is Status.SUCCESS and not result.has_just_ended:
            track, occasions = _succeeded(self._track(job), ["success"], now_us)
            self._tell(result.about, occasions, track, self._by_execution(told), now_us)
        track = self._track(job)
        occasion = _ping_of(final, track, job.job)
        for one in told:
            if one.receiver.digest and outcome is not Status.SKIPPED and result.previous in ("", Status.SUCCESS):
                self._fold.rows += self._state.summaries.count(
                    one.name, job.uid, job.job.name, replace(final, status=outcome), is_new=not result.previous
                )
            if is_alone(one.receiver) and occasion and one.on and occasion in ("success", *one.on):
                self._add(one, self._notice(result.about, occasion, track, now_us), now_us)

    def _by_execution(self, told: list[Subscription]) -> list[Subscription]:
        """The receivers that are notified of single executions."""
        return [one for one in told if self._state.protocol < WHOLE_RUNS or not is_alone(one.receiver)]

    # single executions

    def _ended(self, ended: Ended, result: Result | None, now_us: int) -> None:
        """`result`: of the execution's run, if this entry has decided it."""
        told = list(who_is_told(self._state.receivers, ended.job.job))
        if not told or (ended.is_late and ended.final.status is Status.SKIPPED):  # which was told as lost
            return
        final, track = ended.final, self._track(ended.job)
        is_counted = self._state.protocol < WHOLE_RUNS or final.status is Status.SKIPPED
        for one in told:
            if one.receiver.digest and is_counted and not ended.is_late:
                self._fold.rows += self._state.summaries.count(one.name, ended.job.uid, ended.job.job.name, final)
        if final.started_wall_us:
            track = replace(track, unmatched=None)
        if final.status is Status.SUCCESS:
            if final.started_wall_us and any("long" in one.on for one in told):
                took_us = max(0, final.finished_wall_us - final.started_wall_us)
                track = replace(track, durations_us=(*track.durations_us, took_us)[-DURATIONS_MAX:])
            track, occasions = self._after_success(ended, result, track, now_us)
        else:
            track, occasions = self._after_trouble(ended, track, self._by_execution(told))
        self._tell(ended, occasions, track, self._by_execution(told), now_us)

    def _after_trouble(self, ended: Ended, track: Track, told: list[Subscription]) -> tuple[Track, list[EventType]]:
        """An execution has not succeeded. Returns the job's new track, and the events to report."""
        final, job = ended.final, ended.job
        occasions: list[EventType] = []
        trouble = trouble_of(final, self._state.protocol)
        if trouble == "missed":
            track = replace(track, missed=track.missed + max(1, final.count))
            if self._state.protocol < REMINDERS or reason_of(final.reason) not in NO_MACHINE:
                occasions.append("missed")
            elif any("missed" in one.on for one in told) and track.is_reminder_due(
                job.revision, final.scheduled_wall_us, job.next_wall_us
            ):
                occasions.append("missed")
                track = replace(track, unmatched=(job.revision, final.scheduled_wall_us))
            if final.status is Status.LOST:  # perhaps it has run, and its agent says so later
                track = replace(track, is_told=True)
        elif trouble == "failure":
            failures = track.failures + (final.run_id != track.failed_run)
            track = replace(track, failures=failures, missed=0, failed_run=final.run_id)
            if failures >= _failures_needed(job.job):
                occasions.append("failure")
                track = replace(track, is_told=True)
        if final.output_bytes:
            occasions.append("output")
        return track, occasions

    def _after_success(
        self, ended: Ended, result: Result | None, track: Track, now_us: int
    ) -> tuple[Track, list[EventType]]:
        """An execution has succeeded. Returns the job's new track, and the events to report."""
        final = ended.final
        output: list[EventType] = ["output"] if final.output_bytes else []
        if self._state.protocol >= WHOLE_RUNS:
            is_decisive = result is not None and result.about is ended
            return _succeeded(track, [*output, "success"], now_us) if is_decisive else (track, output)
        is_open = self._state.run_open.get(final.run_id) or self._state.retrying_runs.get(final.run_id)
        has_failed = final.run_failed or track.failed_run == final.run_id
        if ended.is_late:
            is_open, has_failed = None, ended.job.last_status != Status.SUCCESS.value
        occasions: list[EventType] = [*output, "success"]
        return (track, occasions) if is_open or has_failed else _succeeded(track, occasions, now_us)

    def _tell(
        self, ended: Ended, occasions: list[EventType], track: Track, told: Iterable[Subscription], now_us: int
    ) -> None:
        """Store a notice for each receiver: about the first of the occasions that it wants to be told of."""
        due_us = dict.fromkeys(occasions, now_us)
        for trouble in TROUBLE.intersection(occasions):
            due_us[trouble], track = track.tell(trouble, now_us)
        if "recovery" in occasions:
            due_us["recovery"] = max(now_us, track.held_us())
        self._keep(track)
        for one in told:
            occasion = next((occasion for occasion in occasions if occasion in one.on), None)
            if occasion is not None:
                self._add(one, self._notice(ended, occasion, track, now_us), due_us[occasion])

    def _notice(self, ended: Ended, occasion: EventType, track: Track, now_us: int) -> Notice:
        final = ended.final
        at_us = final.scheduled_wall_us if occasion == "missed" else final.finished_wall_us
        tick_us = at_us - self._state.clock[2] if occasion == "missed" and self._state.protocol >= REMINDERS else 0
        return Notice(
            occasion=occasion,
            job=ended.job.job.name,
            at_wall_us=at_us or now_us + self._state.clock[2],
            run_id=final.run_id,
            execution_id=final.public_id,
            agent=final.agent,
            status=final.status.value,
            reason=final.reason,
            exit_code=final.exit_code,
            started_wall_us=final.started_wall_us,
            finished_wall_us=final.finished_wall_us,
            output_tail=final.output_tail,
            count={"failure": track.failures, "missed": track.missed}.get(occasion, 1),
            last_success_wall_us=ended.last_success_wall_us,
            not_before_us=tick_us if tick_us > now_us else 0,
        )

    # open runs

    def overdue(self, entry: entries.Overdue) -> object:
        """Tell of runs that start late or take long, once for each run."""
        for item in entry.items:
            execution = self._state.open.get(item.execution_id)
            job = self._state.jobs.get(execution.uid) if execution else None
            if execution is None or job is None:
                continue
            track = self._track(job)
            told_of = (item.occasion, execution.run_id)
            if told_of in track.watched:
                continue
            still_open = [one for one in track.watched if one[1] in self._state.run_open]
            track = replace(track, watched=(*still_open, told_of))
            about = Ended(job, replace(execution, reason=item.reason), job.last_success_wall_us)
            told = who_is_told(self._state.receivers, job.job)
            self._tell(about, [item.occasion], track, told, entry.cluster_us)
        return None

    def summary_due(self, entry: entries.SummaryDue) -> object:
        """Store the daily summary of a receiver, and begin to count anew."""
        receiver = self._state.receivers.get(entry.receiver)
        if receiver is not None:
            notices, rows = self._state.summaries.close(entry.receiver, entry.wall_us)
            self._fold.rows += rows
            if notices and receiver.to:
                told = Subscription(entry.receiver, receiver, ("digest",), "")
                self._add(told, notices[0], entry.cluster_us, tuple(notices[1:]))
        return None

    def machine_states(self, entry: entries.MachineStates) -> object:
        """Store the notices about machines that are down or back."""
        for subscription, notice in self._machines.apply(entry):
            self._add(subscription, notice, entry.cluster_us)
        return None

    # sending

    def begin_tries(self, entry: entries.NoticeTry) -> object:
        """The leader is about to send to these addresses."""
        for name, to in entry.items:
            if receiver := self._state.receivers.get(name):
                cluster, alone = self._state.cluster, is_alone(receiver)
                self._store(self._state.notices.begin_try((name, to), entry.cluster_us, cluster, alone=alone))
        return None

    def end_tries(self, entry: entries.NoticeOutcome) -> object:
        """What became of these tries."""
        for message, name, to, said in entry.items:
            self._store(self._state.notices.end_try(message, (name, to), entry.cluster_us, said))
        return None

    # storing

    def _add(self, told: Subscription, notice: Notice, due_us: int, rest: tuple[Notice, ...] = ()) -> None:
        self._fold.stored += 1
        number = self._fold.index * NUMBERS + self._fold.stored
        waiting = QueuedNotice(number, told.name, told.to, due_us, notice, rest)
        self._store(self._state.notices.add(waiting, alone=is_alone(told.receiver)))

    def _store(self, rows: Sequence[Row]) -> None:
        self._fold.rows += rows
        self._fold.applied.notified |= bool(rows)

    def _track(self, job: JobState) -> Track:
        return self._state.tracks.get(job.uid) or Track(uid=job.uid)

    def _keep(self, track: Track) -> None:
        """Store what is known of a job; nothing if there is nothing to know, or no job."""
        uid, tracks = track.uid, self._state.tracks
        if track == tracks.get(uid, Track(uid=uid)) and uid in self._state.jobs:
            return
        if track == Track(uid=uid) or uid not in self._state.jobs:
            if tracks.pop(uid, None):
                self._fold.rows.append(Drop("meta", (f"{TRACK}{uid}",)))
            return
        tracks[uid] = track
        self._fold.rows.append(MetaRow(f"{TRACK}{uid}", json_text(track)))
