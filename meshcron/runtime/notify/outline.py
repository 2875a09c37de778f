"""Outlines a long message: each error once, with its machines, its jobs and a link. The details follow if they fit."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from meshcron.domain.notices import OVERDUE, SUSPENDED, Message, Notice
from meshcron.domain.problem_groups import JOBS_MIN, Cause, Group, cause_of, grouped
from meshcron.runtime.notify import text
from meshcron.runtime.notify.text import Formatter, RenderedMessage, last_part, one_line, shortened, size

LINE_BYTES = (8000, 1600, 800, 400, 200, 100, 50)
"""The sizes to which errors and lists of jobs are shortened, in turn, until an outline fits."""

HEADLINE_MACHINES_MAX = 3
"""A headline is never shortened, so a group with more machines lists them on a line of their own."""


class _Item(NamedTuple):
    headline: str
    error: str = ""
    detail: str = ""
    link: str = ""
    machines: str = ""

    def lines(self, error_max: int, detail_max: int = 0, *, has_link: bool = False) -> str:
        error = self.error and error_max and f"Error: {last_part(one_line(self.error), error_max)}"
        details = (detail_max and shortened(line, detail_max) for line in (self.machines, self.detail))
        lines = (self.headline, error, *details, has_link and self.link)
        return "".join(f"{line}\n" for line in lines if line)


def outlined(message: Message, page: str, timezone: str, bytes_max: int) -> RenderedMessage:
    """Format a message within `bytes_max`. It gets an outline if it has a group, or if its details do not fit."""
    formatter, notices = Formatter(lambda: page), message.notices
    groups, rest = grouped(
        notices, lambda notice: notice.job, lambda notice: None if notice.backfill_wall_us else _cause(notice)
    )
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
    notices: tuple[Notice, ...], groups: list[Group[Notice]], rest: list[Notice], formatter: Formatter
) -> Iterator[_Item]:
    """Yield the errors first and the recoveries last. So a success that a problem has followed is marked."""
    yield from (_group_item(group, formatter) for group in groups)
    last, outdated = {notice.job: notice for notice in notices}, text.outdated_successes(notices)
    recovered = tuple(notice for notice in rest if notice.event == "recovery" and last[notice.job] is notice)
    recovered = recovered if len(recovered) >= JOBS_MIN else ()
    for notice in sorted(text.failures_first(rest), key=lambda notice: not _cause(notice)):
        if notice.event == "failure":
            cause, reason = _cause(notice), text.reason_words(notice)
            error, detail = (cause.error, "") if cause else ("", reason and f"Reason: {reason}")
            yield _Item(text.headline(notice), error, detail, formatter.read_more(notice))
        elif notice.status == OVERDUE:
            yield _Item(text.headline(notice), link=text.ACKNOWLEDGE + notice.job)
        elif notice.status == SUSPENDED:
            yield _Item(
                text.headline(notice), detail=f"Reason: {one_line(notice.reason)}", link=formatter.read_more(notice)
            )
        elif notice not in recovered:
            yield _Item(text.headline(notice) + (text.OUTDATED if notice in outdated else ""))
    if recovered:
        yield _Item(text.title(recovered), detail=f"Jobs: {', '.join(sorted(notice.job for notice in recovered))}")


def _group_item(group: Group[Notice], formatter: Formatter) -> _Item:
    headline, machines = group.cause.headline(len(group.jobs)), ""
    names = sorted({one_line(notice.agent) for notice in group.items if notice.agent})
    if len(names) > HEADLINE_MACHINES_MAX:
        headline, machines = f"{headline} on {len(names)} machines", f"Machines: {', '.join(names)}"
    elif names:
        headline += f" on {', '.join(names)}"
    if paused := {notice.job for notice in group.items if notice.paused_after}:
        headline += f" ({len(paused)} paused)"
    jobs = f"Jobs: {', '.join(group.jobs)}"
    return _Item(headline, group.cause.error, jobs, formatter.read_more(group.items[-1]), machines)


def _outlines(items: list[_Item]) -> Iterator[str]:
    """Yield ever shorter outlines. The last has only the headlines, and the first two errors."""
    for limit in LINE_BYTES:
        yield "\n".join(item.lines(LINE_BYTES[0], limit, has_link=True) for item in items)
    for limit in LINE_BYTES:
        yield "".join(item.lines(limit, limit) for item in items)
    for last in range(max(1, len(items) - 1), 0, -1):
        yield "".join(item.lines(LINE_BYTES[-1] if at <= last else 0) for at, item in enumerate(items))
