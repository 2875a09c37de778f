"""Builds URLs and links for the web pages."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from urllib.parse import quote, urlencode

from meshcron.web.widgets.markup import Markup, join, tag

HOME = "/ui/"

MACHINES_NAMED_MAX = 2
"""A table cell names at most this many machines."""


def page_url(*parts: str, **query: object) -> str:
    """The URL of a page, from its path segments. Empty parameters are omitted."""
    given = {name: value for name, value in query.items() if value not in (None, "", False)}
    path = HOME + "/".join(_part(part) for part in parts)
    return f"{path}?{urlencode(given)}" if given else path


def _part(part: str) -> str:
    """Percent-encodes a path segment. A segment of only dots is encoded too, or it would lead to another directory."""
    return quote(part, safe="") if part.strip(".") else part.replace(".", "%2E")


def job_url(name: str) -> str:
    """The page of a job."""
    return page_url("jobs", name)


def run_url(run_id: str, execution_id: str = "") -> str:
    """The page of a run, with the output of one of its executions."""
    return page_url("runs", run_id, of=execution_id)


def output_url(name: str, execution_id: str, **query: object) -> str:
    """The API URL of the output of an execution."""
    path = f"/v1/jobs/{_part(name)}/executions/{_part(execution_id)}/output"
    return f"{path}?{urlencode(query)}" if query else path


def job_link(name: str) -> Markup:
    """The name of a job as a link to its page."""
    return tag("a", name, href=job_url(name), title=name)


def machine_url(name: str) -> str:
    """The page of a machine."""
    return page_url("machines", name)


def machine_link(name: str) -> Markup:
    """The name of a machine as a link to its page."""
    return tag("a", name, href=machine_url(name))


def receiver_link(name: str) -> Markup:
    """The name of a receiver as a link to its page, which only an admin may open."""
    return tag("a", name, href=page_url("receivers", name))


def machine_links(names: Sequence[str]) -> Markup:
    """For a table cell: links to a few machines, or their number."""
    return listed(machine_link, names) if len(names) <= MACHINES_NAMED_MAX else join(f"{len(names)} machines")


def listed(link: Callable[[str], Markup], names: Sequence[str]) -> Markup:
    """A link for each name, separated by commas."""
    return join([join(", " if at else "", link(name)) for at, name in enumerate(names)])
