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

_DONE = re.compile(rf"({'|'.join(VERBS)})-([0-9]{{1,6}})-([0-9]{{1,10}})")
"""The value of `?done=`: the action, the number of jobs, and the time in seconds."""


def url_after(page: Page, url: str, action: str, names: Sequence[str]) -> str:
    """`url`, with the confirmation of this action instead of an earlier one."""
    done = ("done", f"{action}-{len(names)}-{page.context.wall_clock_us() // SECOND_US}")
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
    name = page.query.text("job") or ""
    jobs = name if page.context.service.catalog.named(name) else plural(int(found[2]), "job")
    return f"{VERBS[found[1]]} {jobs} ({page.times().recent(int(found[3]) * SECOND_US)})."
