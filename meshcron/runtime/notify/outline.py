"""Outlines a long message: each error once, with its jobs and a link. The details follow if they fit."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshcron.domain.notices import OVERDUE, Message, Notice
from meshcron.domain.problem_groups import JOBS_MIN, Cause, Group, cause_of, grouped
from meshcron.runtime.notify import text
from meshcron.runtime.notify.text import Formatter, RenderedMessage, last_part, one_line, shortened, size

LINE_BYTES = (8000, 1600, 800, 400, 200, 100, 50)
"""The sizes to which errors and lists of jobs are shortened, in turn, until an outline fits."""


class _Item(NamedTuple):
    headline: str
    error: str = ""
    detail: str = ""
    link: str = ""

    def lines(self, error_max: int, detail_max: int = 0, *, has_link: bool = False) -> str:
        error = self.error and error_max and f"Error: {last_part(one_line(self.error), error_max)}"
        lines = (self.headline, error, detail_max and shortened(self.detail, detail_max), has_link and self.link)
        return "".join(f"{line}\n" for line in lines if line)


def outlined(message: Message, page: str, timezone: str, bytes_max: int) -> RenderedMessage:
    """Format a message within `bytes_max`. It gets an outline if it has a group, or if its details do not fit."""
    formatter, notices = Formatter(lambda: page), message.notices
    groups, rest = grouped(notices, lambda one: one.job, lambda one: None if one.backfill_wall_us else _cause(one))
    items = list(_items(notices, groups, rest, formatter))
    start = f"{next(_outlines(items))}\nDetails:\n\n" if groups else ""
    whole = formatter.render(message, timezone, bytes_max - size(start))
    if size(body := start + whole.text) > bytes_max and len(notices) > 1 and notices[0].event != "digest":
        end = f"\nOverview: {page}/ui/\n" if page else "\nOverview: meshcron status\n"
        start = "" if groups or len(items) == 1 else f"{whole.title}:\n"
        room = bytes_max - size(start + end)
        for outline in _outlines(items):
            if size(outline) <= room:
                break
        body = start + shortened(outline, room) + end
    return RenderedMessage(whole.title, shortened(body, bytes_max))


def _cause(notice: Notice) -> Cause | None:
    return cause_of(notice.status, notice.exit_code, notice.output_tail) if notice.event == "failure" else None


def _items(
    notices: Sequence[Notice], groups: list[Group[Notice]], rest: list[Notice], formatter: Formatter
) -> Iterator[_Item]:
    """Yield the errors first and the recoveries last. So a success that a problem has followed is marked."""
    for group in groups:
        paused = {one.job for one in group.items if one.paused_after}
        headline = group.cause.headline(len(group.jobs)) + (f" ({len(paused)} paused)" if paused else "")
        yield _Item(headline, group.cause.error, f"Jobs: {', '.join(group.jobs)}", formatter.read_more(group.items[-1]))
    last = {one.job: one for one in notices}
    recovered = tuple(one for one in rest if one.event == "recovery" and last[one.job] is one)
    recovered = recovered if len(recovered) >= JOBS_MIN else ()
    for one in sorted(rest, key=lambda one: not _cause(one)):
        if one.event == "failure":
            cause, reason = _cause(one), text.reason_words(one)
            error, detail = (cause.error, "") if cause else ("", reason and f"Reason: {reason}")
            yield _Item(text.headline(one), error, detail, formatter.read_more(one))
        elif one.status == OVERDUE:
            yield _Item(text.headline(one), link=text.ACKNOWLEDGE + one.job)
        elif one not in recovered:
            is_outdated = one.status == "success" and last[one.job].event in {"failure", "missed"}
            yield _Item(text.headline(one) + (" (before its latest problem)" if is_outdated else ""))
    if recovered:
        yield _Item(text.title(recovered), detail=f"Jobs: {', '.join(sorted(one.job for one in recovered))}")


def _outlines(items: list[_Item]) -> Iterator[str]:
    """Yield ever shorter outlines. The last has only the headlines, and the first two errors."""
    for limit in LINE_BYTES:
        yield "\n".join(one.lines(LINE_BYTES[0], limit, has_link=True) for one in items)
    for limit in LINE_BYTES:
        yield "".join(one.lines(limit, limit) for one in items)
    for last in range(max(1, len(items) - 1), 0, -1):
        yield "".join(one.lines(LINE_BYTES[-1] if at <= last else 0) for at, one in enumerate(items))
