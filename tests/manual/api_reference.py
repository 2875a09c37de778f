"""Generates the table of routes in docs/reference/api-routes.md from the handlers."""

from __future__ import annotations

from pathlib import Path

from meshcron.api import routes as api
from meshcron.api.base.operation import Section
from meshcron.web import routes as web

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "api-routes.md"
MARK = "<!-- The rest of this page is generated: scripts/manual -->\n"


def reference() -> str:
    """One table, grouped by section. Routes with the same role and description share a row."""
    rows: dict[Section, dict[str, list[str]]] = {section: {} for section in Section}
    for path, handler in (*api.ROUTES, *web.ROUTES):
        for method, one in handler.OPERATIONS.items():
            role = "none" if one.role == "open" else f"`{one.role}`"
            role += ", `job`" if one.job_tokens else ""
            role += "" if one.user_tokens == "refused" else ", `user`"
            rows[one.section].setdefault(f"{role} | {one.summary}", []).append(f"`{method} {path}`")
    lines = ["", "| route | role | description |", "|---|---|---|"]
    for section, found in rows.items():
        lines += [f"| **{section}** | | |", *(f"| {', '.join(routes)} | {rest} |" for rest, routes in found.items())]
    return "\n".join(lines) + "\n"


def page() -> str:
    """The expected content of the page."""
    return PAGE.read_text(encoding="utf-8").partition(MARK)[0] + MARK + reference()
