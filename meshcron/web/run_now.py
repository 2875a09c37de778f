"""The question before a manual run that would cancel a scheduled run. All buttons that run a job now share it."""

from __future__ import annotations

from collections.abc import Sequence

from meshcron.service.advice.one_shots import of_manual_run
from meshcron.web.page import Page
from meshcron.web.widgets.text import plural


def asks_first(page: Page, names: Sequence[str], url: str, fields: Sequence[tuple[str, str]] = ()) -> bool:
    """Shows the question if a job needs one, and returns whether it did. The answer posts `fields` to `url`."""
    warnings = [text for view in page.context.service.jobs(names) for text in of_manual_run(view)]
    if not warnings or "confirmed" in page.form():
        return False
    jobs = names[0] if len(names) == 1 else plural(len(names), "job")
    page.show_page("run_now.html", f"Run {jobs} now?", warnings=warnings, url=url, fields=fields)
    return True
