"""The advice on a job that the form has just saved. The page that follows the form shows it."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import urlencode

from meshcron.domain.model import Job
from meshcron.service.advice.remedies import Advice
from meshcron.service.advice.review import BRIEF_WAIT_SECONDS, Review
from meshcron.service.advice.writes import blocked_children
from meshcron.service.service import Service
from meshcron.web.page import Page

WARNED_MAX = 10
"""The most disabled jobs about which one page warns. Their names are part of its URL."""


def may_have_advice(service: Service, job: Job) -> bool:
    """Whether the next page needs the parameter `saved`."""
    return bool(job.container or _of_write(Review(service, hints=True), job))


async def shown(page: Page, name: str) -> list[tuple[str, str, str]]:
    """The level, text and remedy of each piece of advice. A page that refreshes itself keeps what it has."""
    service, is_refresh = page.context.service, "X-Page-State" in page.request.headers
    if "saved" not in page.query or is_refresh or not page.may("editor") or not (view := service.find_job(name)):
        return []
    review = Review(service, hints=True)
    await review.list_containers([view.job], BRIEF_WAIT_SECONDS)
    await review.list_projects([view.job])
    found = _of_write(review, view.job) + review.of_container(view.job)
    return [(one.level, one.text, one.remedy_text(name, "form")) for one in found]


def after_disabling(service: Service, url: str, names: Iterable[str]) -> str:
    """The URL of the page that follows Disable. It names the jobs whose children need a warning."""
    blocking = [name for name in names if _blocked(service, name)][:WARNED_MAX]
    if not blocking:
        return url
    return url + ("&" if "?" in url else "?") + urlencode({"disabled": blocking}, doseq=True)


def child_warnings(page: Page) -> list[str]:
    """The warnings about the children of the jobs that were just disabled."""
    names = list(dict.fromkeys(page.query.all("disabled")))[:WARNED_MAX]
    return [text for name in names for text in _blocked(page.context.service, name)]


def _blocked(service: Service, name: str) -> list[str]:
    attrs = service.catalog.named(name)
    return blocked_children(service, attrs.job) if attrs else []


def _of_write(review: Review, job: Job) -> list[Advice]:
    return [one for one in review.of_write(job) if one.field != "executor"]  # a monitor's page offers the ping URL
