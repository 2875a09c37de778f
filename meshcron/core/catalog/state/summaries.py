"""The counters for daily summaries: for each subscribed receiver, the runs since its last summary."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace

from meshcron.domain.model import Execution, Status
from meshcron.domain.notices import Notice
from meshcron.domain.standalone import Counts, merged_counts
from meshcron.formats.rows import Drop, MetaRow, Row

JOBS_MAX = 500
"""The maximum number of jobs listed in a summary, at about 200 bytes each."""

SUMMARY = "summary "
"""The key prefix of the `meta` rows that hold a Summary. The receiver's name follows."""

JOB_COUNT = "summary_job "
"""The key prefix of the `meta` rows that hold a JobCount. The receiver's name and the job's uid follow."""


class JobCount(Struct, frozen=True, array_like=True):
    """The runs of one job that failed, were skipped or had a warning, counted for one receiver's daily summary."""

    receiver: str
    uid: int
    job: str
    failed: int = 0
    skipped: int = 0
    why_failed: str = ""
    why_skipped: str = ""
    warned: int = 0
    warning_code: int = 0
    """The number of runs with a warning, and the exit code of the last. Since protocol 7."""

    def encoded(self) -> str:
        """The value of its row. Without a warning, it is that of earlier protocols."""
        return _encode(self if self.warned else astuple(self)[:-2]).decode()


class Summary(Struct, frozen=True, array_like=True):
    """The start time and the total run count of one receiver's daily summary."""

    receiver: str
    since_wall_us: int
    runs: int = 0
    """The number of finished runs. Before protocol 4, each machine's execution counts separately."""


_encode = msgspec.json.Encoder().encode
_summary = msgspec.json.Decoder(Summary)
_job_count = msgspec.json.Decoder(JobCount)


class Summaries(Struct):
    """The daily summary counters of all receivers. Every method that changes them returns the rows to write."""

    heads: dict[str, Summary] = {}
    jobs: dict[tuple[str, int], JobCount] = {}
    """The per-job counters, by receiver name and job uid."""

    @staticmethod
    def load(meta: Mapping[str, str]) -> Summaries:
        heads = [_summary.decode(text) for key, text in meta.items() if key.startswith(SUMMARY)]
        jobs = [_job_count.decode(text) for key, text in meta.items() if key.startswith(JOB_COUNT)]
        return Summaries({one.receiver: one for one in heads}, {(one.receiver, one.uid): one for one in jobs})

    def count(self, receiver: str, uid: int, job: str, final: Execution, *, is_new: bool = True) -> list[Row]:
        """Add a finished or skipped run to a receiver's summary, and return the rows to write.

        `is_new` is false if the run was counted earlier as a success, so that the total does not count it twice.
        """
        head = self.heads.get(receiver)
        if head is None:
            return []
        counts = merged_counts(final.reason) or _counts_of(final)
        if is_new:
            head = self.heads[receiver] = replace(head, runs=head.runs + counts.succeeded + counts.failed)
        rows: list[Row] = [MetaRow(f"{SUMMARY}{receiver}", _encode(head).decode())]
        if counts.failed or counts.skipped or final.has_warning:
            one = self.jobs.get((receiver, uid)) or JobCount(receiver, uid, job)
            if counts.skipped:
                one = replace(one, skipped=one.skipped + counts.skipped, why_skipped=final.reason)
            if counts.failed:
                one = replace(one, failed=one.failed + counts.failed, why_failed=final.reason or final.status.value)
            if final.warning_code is not None:
                one = replace(one, warned=one.warned + 1, warning_code=final.warning_code)
            self.jobs[receiver, uid] = one
            rows.append(MetaRow(f"{JOB_COUNT}{receiver} {uid}", one.encoded()))
        return rows

    def close(self, receiver: str, wall_us: int) -> tuple[list[Notice], list[Row]]:
        """Finish a receiver's summary period and start a new one. Returns the summary's notices, if any, and the rows
        to write."""
        head = self.heads.get(receiver)
        theirs = [one for (name, _), one in self.jobs.items() if name == receiver]
        rows = self.forget(receiver)
        self.heads[receiver] = Summary(receiver, wall_us)
        rows.append(MetaRow(f"{SUMMARY}{receiver}", _encode(self.heads[receiver]).decode()))
        return (_notices(head, theirs, wall_us) if head else []), rows

    def forget(self, receiver: str) -> list[Row]:
        """Delete the summary counters of a receiver."""
        uids = sorted(uid for name, uid in self.jobs if name == receiver)
        for uid in uids:
            del self.jobs[receiver, uid]
        keys = [f"{JOB_COUNT}{receiver} {uid}" for uid in uids]
        if self.heads.pop(receiver, None):
            keys.append(f"{SUMMARY}{receiver}")
        return [Drop("meta", tuple(keys))] if keys else []


def _counts_of(final: Execution) -> Counts:
    if final.status is Status.SKIPPED:
        return Counts(skipped=max(1, final.count))
    return Counts(succeeded=1) if final.status is Status.SUCCESS else Counts(failed=1)


def _notices(head: Summary, jobs: list[JobCount], wall_us: int) -> list[Notice]:
    """Build the notices of a daily summary: the total, then failures, skips and warnings, highest counts first."""

    def of(job: str, status: str, count: int, reason: str) -> Notice:
        return Notice(
            event="digest",
            job=job,
            at_wall_us=wall_us,
            status=status,
            reason=reason,
            started_wall_us=head.since_wall_us,
            finished_wall_us=wall_us,
            count=count,
        )

    failed = sorted((one for one in jobs if one.failed), key=lambda one: (-one.failed, one.job, one.uid))
    skipped = sorted((one for one in jobs if one.skipped), key=lambda one: (-one.skipped, one.job, one.uid))
    notices = [of(one.job, "failed", one.failed, one.why_failed) for one in failed]
    notices += [of(one.job, "skipped", one.skipped, one.why_skipped) for one in skipped]
    warned = sorted((one for one in jobs if one.warned), key=lambda one: (-one.warned, one.job, one.uid))
    notices += [replace(of(one.job, "success", one.warned, ""), warning_code=one.warning_code) for one in warned]
    more = f"{len(notices) - JOBS_MAX} more jobs are not named" if len(notices) > JOBS_MAX else ""
    return [of("", "", head.runs, more), *notices[:JOBS_MAX]]
