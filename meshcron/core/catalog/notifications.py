"""Decides who is told of what: the entry that ends a run also stores the notices about it.

Nothing is stored below protocol 3, and nothing while there is no receiver.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.catalog.fold import Ended, Fold
from meshcron.core.catalog.state.notice_queues import TROUBLE, QueuedNotice, is_alone, receivers_of
from meshcron.core.catalog.state.notice_tracks import DURATIONS_MAX, TRACK, Track
from meshcron.core.catalog.state.state import JobState, State, json_text
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.notices import Notice, Occasion, Receiver
from meshcron.domain.reasons import Reason, prefix_reason_of, reason_of
from meshcron.formats import entries
from meshcron.formats.rows import Drop, MetaRow, Row

SINCE = 3
"""The protocol since which there are notifications."""

UNINTENDED = frozenset(
    {
        Reason.AGENT_DOWN,
        Reason.NO_MATCHING_AGENT,
        Reason.NOT_A_MEMBER,
        Reason.MISSED,
        Reason.CLUSTER_RECOVERED,
        Reason.LATE,
        Reason.LOCK,
    }
)
"""Skip reasons that cause a notification. All others follow from a setting or a request."""

EXACT_REASONS = 4
"""The first protocol in which the pause of a tag is never mistaken for another reason."""


NUMBERS = 1 << 20
"""More than the notices that one entry stores."""


class Subscription(Struct, frozen=True):
    """One receiver of a job, what it is told of, and at which address."""

    name: str
    receiver: Receiver
    on: tuple[Occasion, ...]
    to: str


def who_is_told(receivers: Mapping[str, Receiver], job: Job) -> Iterator[Subscription]:
    """The receivers of a job. Who runs a command by hand looks at it himself."""
    if not job.listed:
        return
    rule = job.notify
    named = rule.to if rule else None
    names = sorted(receivers) if named is None else dict.fromkeys(named)
    for name in names:
        receiver = receivers.get(name)
        if receiver is None or (named is None and not receiver.every_job):
            continue
        to = job.owner_email if receiver.kind == "mail" and not receiver.to else ""
        if to or receiver.to:
            yield Subscription(name, receiver, receiver.on if rule is None or rule.on is None else rule.on, to)


def trouble_of(final: Execution, protocol: int) -> Literal["failure", "missed", ""]:
    """What is wrong with an execution that has ended for good; "" = nothing, or somebody wanted it."""
    if final.status in {Status.FAILED, Status.TIMEOUT}:
        return "failure"
    if final.status is Status.LOST:
        return "failure" if final.started_wall_us else "missed"
    classify = reason_of if protocol >= EXACT_REASONS else prefix_reason_of
    if final.status is Status.SKIPPED and classify(final.reason) in UNINTENDED:
        return "failure" if final.trigger == "retry" else "missed"  # a retry follows a failure
    return ""


def wants(state: State, job: Job, occasion: Occasion) -> bool:
    """Whether anybody is told when this happens to a job."""
    return any(occasion in told.on for told in who_is_told(state.receivers, job))


class Notifications:
    """Looks at each applied entry, and stores the notices that follow from it."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._state = fold.state

    def applied(self, entry: entries.Entry) -> None:
        """An entry was applied: store what is to be told of it."""
        if isinstance(entry, entries.ResourcePut | entries.ResourceDelete):
            self._receiver_changed(entry)
        if self._state.protocol < SINCE:
            return
        if self._state.receivers:
            now_us = self._now_us(entry)
            # Failures first: a run on several agents has not gone well if it has failed on one of them.
            for one in sorted(self._fold.ended, key=lambda one: one.final.status is Status.SUCCESS):
                self._ended(one, now_us)
        jobs, tracks = self._state.jobs, self._state.tracks
        for uid in sorted(uid for uid in self._fold.applied.touched if uid in tracks and uid not in jobs):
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
        else:
            self._state.receivers |= receivers_of([resource])
            self._store(self._state.notices.retry_now(name))
            if name not in self._state.receivers or not self._state.receivers[name].digest:
                self._store(self._state.summaries.forget(name))

    # what has ended

    def _ended(self, ended: Ended, now_us: int) -> None:
        told = list(who_is_told(self._state.receivers, ended.job.job))
        if not told or (ended.is_late and ended.final.status is Status.SKIPPED):  # which was told as lost
            return
        final, track = ended.final, self._track(ended.job)
        for one in told:
            if one.receiver.digest and not ended.is_late:
                self._fold.rows += self._state.summaries.count(one.name, ended.job.uid, ended.job.job.name, final)
        if final.status is Status.SUCCESS:
            self._went_well(ended, track, told, now_us)
            return
        occasions: list[Occasion] = []
        trouble, rule = trouble_of(final, self._state.protocol), ended.job.job.notify
        if trouble == "missed":
            track = replace(track, missed=track.missed + max(1, final.count))
            occasions.append("missed")
            if final.status is Status.LOST:  # perhaps it has run, and its agent says so later
                track = replace(track, is_told=True)
        elif trouble == "failure":
            failures = track.failures + (final.run_id != track.failed_run)
            track = replace(track, failures=failures, missed=0, failed_run=final.run_id)
            if failures >= (rule.after if rule else 1):
                occasions.append("failure")
                track = replace(track, is_told=True)
        if final.output_bytes:
            occasions.append("output")
        self._tell(ended, occasions, track, told, now_us)

    def _went_well(self, ended: Ended, track: Track, told: list[Subscription], now_us: int) -> None:
        """One agent has succeeded. The run has gone well only if it is over, and has failed nowhere."""
        final, job = ended.final, ended.job
        occasions: list[Occasion] = ["output", "success"] if final.output_bytes else ["success"]
        if final.started_wall_us and any("long" in one.on for one in told):
            took_us = max(0, final.finished_wall_us - final.started_wall_us)
            track = replace(track, durations_us=(*track.durations_us, took_us)[-DURATIONS_MAX:])
        is_open = self._state.run_open.get(final.run_id) or self._state.retrying_runs.get(final.run_id)
        has_failed = final.run_failed or track.failed_run == final.run_id
        if ended.is_late:
            is_open, has_failed = None, job.last_status != Status.SUCCESS.value
        if not is_open and not has_failed:
            if track.is_told:
                occasions.insert(0, "recovery")
            track = track.ended_well(now_us)
        self._tell(ended, occasions, track, told, now_us)

    def _tell(
        self, ended: Ended, occasions: list[Occasion], track: Track, told: Iterable[Subscription], now_us: int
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

    def _notice(self, ended: Ended, occasion: Occasion, track: Track, now_us: int) -> Notice:
        final = ended.final
        at_us = final.scheduled_wall_us if occasion == "missed" else final.finished_wall_us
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
