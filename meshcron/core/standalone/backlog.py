"""Keeps the reports about standalone jobs until the leader has committed them, within limits.

Each report carries the job's counts so far. So the leader can tell what is missing if old reports are dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec
from msgspec.structs import replace

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.chunks import ENTRY_ITEMS_BYTES, json_bytes
from meshcron.core.standalone import definitions
from meshcron.core.standalone.holds import Hold
from meshcron.core.turn import Turn
from meshcron.formats.messages import REPORTS_PER_MESSAGE, JobReports, Report
from meshcron.formats.rows import Drop, StandaloneRow

REPORTS_MAX = 5000
BYTES_MAX = 16 * 1024 * 1024
"""The limits for all jobs together. A result has up to 4 KiB of output."""

REPORT = "report "
"""The key prefix of the rows. The job's uid and the report's number follow."""


class Backlog:
    """The unacknowledged reports of each job, oldest first."""

    def __init__(self, rows: Iterable[StandaloneRow]) -> None:
        self.reports: dict[int, list[Report]] = {}
        self.count = 0
        self.bytes = 0
        self.execution_ids: set[str] = set()
        """The executions whose results are here."""
        for row in rows:
            if row.key.startswith(REPORT):
                self._keep(int(row.key.split()[1]), msgspec.json.decode(row.value, type=Report))

    def add(self, hold: Hold, report: Report, turn: Turn) -> None:
        """Store a job's newest report, and its mark."""
        uid, report = hold.mark.uid, hold.stamp_report(report, turn.now.wall_us)
        hold.save(turn)
        if uid in self.reports and _continues(self.reports[uid][-1], report):
            before = self._remove(uid, -1, turn)
            first_us, count = before.tick_wall_us, before.count + report.count
            report = replace(report, tick_wall_us=first_us, run=before.run, count=count, merged=before.merged)
        self._keep(uid, report)
        turn.write(_row(uid, report))
        kept = hold.definition.kept if hold.definition else definitions.KEPT_MAX  # the job may have left this machine
        while len(self.reports[uid]) > kept and self._merge_oldest(uid, turn):
            pass
        while self.count > REPORTS_MAX or self.bytes > BYTES_MAX:
            if len(self.reports[uid]) == max(map(len, self.reports.values())) and self._merge_oldest(uid, turn):
                continue  # the usual case, without sorting all jobs
            longest = sorted(self.reports, key=lambda uid: -len(self.reports[uid]))
            if not any(self._merge_oldest(uid, turn) for uid in longest):
                break

    def _merge_oldest(self, uid: int, turn: Turn) -> bool:
        """Drop a job's oldest report that the leader can do without. The following one covers its times."""
        reports = self.reports[uid]
        at = next((at for at in range(len(reports) - 1) if not reports[at].is_needed), None)
        if at is None:
            return False
        old = self._remove(uid, at, turn)
        following, own = reports[at], (old.tick_wall_us, old.until_wall_us or old.tick_wall_us)
        times = [time for some in (old.merged, own, following.merged) for time in some or () if time]
        if times:
            reports[at] = replace(following, merged=(min(times), max(times)))
            self.bytes += json_bytes(reports[at]) - json_bytes(following)
            turn.write(_row(uid, reports[at]))
        return True

    def acknowledge(self, uid: int, number: int, turn: Turn) -> None:
        """Drop a job's reports up to `number`."""
        while uid in self.reports and self.reports[uid][0].number <= number:
            self._remove(uid, 0, turn)

    def oldest(self, grant_of: Callable[[int], int]) -> Iterator[JobReports]:
        """Yield what fits into one message. Each job's part begins with its oldest report."""
        left, size = REPORTS_PER_MESSAGE, 0
        for uid, reports in self.reports.items():
            some: list[Report] = []
            for report in reports[:left]:
                size += json_bytes(report)
                if size > ENTRY_ITEMS_BYTES:
                    break
                some.append(report)
            if not some:
                return
            left -= len(some)
            newest = next((report.number for report in reversed(reports) if report.kind == "ended"), 0)
            yield JobReports(uid, grant_of(uid), tuple(some), newest)

    def _keep(self, uid: int, report: Report) -> None:
        self.reports.setdefault(uid, []).append(report)
        self.count += 1
        if report.result:
            self.execution_ids.add(report.result.execution_id)
        self.bytes += json_bytes(report)

    def _remove(self, uid: int, at: int, turn: Turn) -> Report:
        report = self.reports[uid].pop(at)
        if not self.reports[uid]:
            del self.reports[uid]
        self.count -= 1
        if report.result:
            self.execution_ids.discard(report.result.execution_id)
        self.bytes -= json_bytes(report)
        turn.write(Drop("standalone", (_key(uid, report),)))
        return report


def _key(uid: int, report: Report) -> str:
    return f"{REPORT}{uid} {report.number:020}"


def _row(uid: int, report: Report) -> StandaloneRow:
    return StandaloneRow(_key(uid, report), json_text(report))


def _continues(before: Report, report: Report) -> bool:
    """Whether both are about counted ticks that were skipped for the same reason, with no start between them."""
    is_same = before.kind == report.kind == "skipped" and before.reason == report.reason
    return is_same and not report.run and before.count > 0 and report.count > 0
