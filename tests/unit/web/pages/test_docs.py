"""`/docs` shows the whole OpenAPI document."""

from __future__ import annotations

import re

import pytest

from tests.unit.web.conftest import Browser


def test_every_request_and_type_is_there(admin: Browser) -> None:
    """The page lists the requests of the document, and each link to a type finds it."""
    page, document = admin.get("/docs").body.decode(), admin.get("/v1/openapi.json").json
    requests = [(method.upper(), path) for path, methods in document["paths"].items() for method in methods]
    assert sorted(re.findall(r"<code><b>(\w+)</b> (\S+)</code>", page)) == sorted(requests)
    links, targets = set(re.findall(r'href="#(\w+)"', page)), set(re.findall(r' id="(\w+)"', page))
    assert document["components"]["schemas"].keys() <= links <= targets


@pytest.mark.parametrize(
    "row",
    [
        "?schedule string like 0 3 * * * , required",
        "nice integer from 0 to 19",
        "processors map of map of string",
        "until date-time or null",
        "Body Backup as multipart/form-data or list of JobInput",
        "Response 304 Not Modified",
    ],
)
def test_types_are_put_into_words(admin: Browser, row: str) -> None:
    """A reader needs no knowledge of JSON Schema."""
    assert row in " ".join(re.sub("<.*?>", " ", admin.get("/docs").body.decode()).split())


def test_a_stranger_signs_in_first(browser: Browser) -> None:
    """As on every other page."""
    answer = browser.get("/docs")
    assert (answer.status, answer.headers["Location"]) == (302, "/ui/login?next=%2Fdocs")
