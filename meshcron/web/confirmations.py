"""Confirms an action on jobs. Its form ends with a redirect, so the URL of the next page says what was done."""

from __future__ import annotations

import re
from collections.abc import Sequence
from types import MappingProxyType
from urllib.parse import parse_qsl, urlencode

from meshcron.domain.constants import SECOND_US
from meshcron.web.page import Page
from meshcron.web.widgets.text import plural

VERBS = MappingProxyType(
    {
        "acknowledge": "Acknowledged",
        "repeat": "Started",
        "run": "Requested a run of",  # an overlap or a lock may still prevent the start
        "pause": "Paused",
        "resume": "Resumed",
        "enable": "Enabled",
        "disable": "Disabled",
        "delete": "Deleted",
    }
)

UNCHANGED = MappingProxyType(
    {
        "pause": ("job was already paused", "jobs were already paused"),
        "resume": ("job had no pause of its own", "jobs had no pause of their own"),
        "enable": ("job was already enabled", "jobs were already enabled"),
        "disable": ("job was already disabled", "jobs were already disabled"),
        "delete": ("job was already deleted", "jobs were already deleted"),
    }
)
"""Why an action leaves one job, or several, unchanged."""

_DONE = re.compile(rf"({'|'.join(VERBS)})-([0-9]{{1,6}})-([0-9]{{1,10}})(?:-([0-9]{{1,6}}))?")
"""The value of `?done=`: the action, the number of changed jobs, the time in seconds, and the number of other jobs."""


def url_after(page: Page, url: str, action: str, names: Sequence[str], *, unchanged: int = 0) -> str:
    """`url`, with the confirmation of this action instead of an earlier one. `names` are the jobs that it changed."""
    others = f"-{unchanged}" if unchanged else ""
    done = ("done", f"{action}-{len(names)}-{page.context.wall_clock_us() // SECOND_US}{others}")
    return _replaced(url, [done, ("job", names[0])] if len(names) == 1 else [done])


def url_without(url: str) -> str:
    """`url` without its confirmation. After a cancelled action, that would seem to confirm it."""
    return _replaced(url, [])


def _replaced(url: str, confirmation: list[tuple[str, str]]) -> str:
    path, _, query = url.partition("?")
    pairs = [pair for pair in parse_qsl(query, keep_blank_values=True) if pair[0] not in {"done", "job"}]
    return f"{path}?{urlencode(pairs + confirmation)}".removesuffix("?")


def shown(page: Page) -> str:
    """The confirmation that the URL asks for, or "". It has a time, because the page may stay open for days."""
    if not (found := _DONE.fullmatch(page.query.text("done") or "")):
        return ""
    action, changed, seconds, unchanged = found.groups()
    name = page.query.text("job") or ""
    jobs = name if page.context.service.catalog.named(name) else plural(int(changed), "job")
    others = f" {plural(int(unchanged), *UNCHANGED[action])}." if unchanged and action in UNCHANGED else ""
    return f"{VERBS[action]} {jobs} ({page.times().recent(int(seconds) * SECOND_US)}).{others}"
