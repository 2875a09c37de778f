"""Fetches web pages and extracts their text, for the tests of the web UI."""

from __future__ import annotations

import re

from meshcron.domain.model import Status
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser

EVIL = '<script>alert("1")</script>'


def page(browser: Browser, path: str) -> str:
    """Returns the HTML of a page, and asserts status 200."""
    response = browser.get(path)
    assert response.status == 200, response.body.decode()
    return response.body.decode()


def words(html: str) -> str:
    """Returns the text of a page from its main element on, without tags."""
    return " ".join(re.sub(r"<[^>]*>", " ", html.partition('<main id="main">')[2]).split())


def fail(cluster: FakeCluster, name: str, **more: object) -> str:
    """Adds a job whose last run failed. Returns the run id."""
    cluster.add_job(name)
    found = cluster.add_execution(
        name, Status.FAILED, exit_code=1, output_tail="copying\nno space left\n", output_bytes=22, **more
    )
    return found.run_id


def text(html):
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def listed(admin, url):
    return re.findall(r'<td class="name"><a href="/ui/jobs/([^"]*)"', page(admin, url))


def last_cell(admin, query=""):
    return words(
        '<main id="main">' + re.search(r'<td class="state">.*?</td>', page(admin, f"/ui/jobs{query}"), re.DOTALL)[0]
    )
