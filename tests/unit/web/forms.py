"""Reads the forms of a page and their errors, and submits a form as a browser would."""

from __future__ import annotations

import html
import re
from html.parser import HTMLParser

from tests.unit.api.api_client import HttpResponse
from tests.unit.web.conftest import Browser


class _Fields(HTMLParser):
    """Collects the values that a browser would submit."""

    def __init__(self) -> None:
        super().__init__()
        self.values: dict[str, str] = {}
        self._select = self._area = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {key: value or "" for key, value in attrs}
        if tag == "input" and (given.get("type") != "checkbox" or "checked" in given):
            self.values[given["name"]] = given.get("value", "")
        elif tag == "select":
            self._select = given["name"]
        elif tag == "option" and ("selected" in given or self._select not in self.values):
            self.values[self._select] = given["value"]
        elif tag == "textarea":
            self._area = given["name"]

    def handle_data(self, data: str) -> None:
        if self._area:
            self.values[self._area], self._area = data.removeprefix("\n"), ""


def values(shown: HttpResponse, draft: str = "") -> dict[str, str]:
    """The fields of the form with this `data-draft`, or of the only form in the page's content."""
    content = shown.body.decode().partition("<main")[2].partition("</main>")[0]
    forms = re.findall(r"<form.*?</form>", content, re.DOTALL)
    [form] = [form for form in forms if not draft or f'data-draft="{draft}"' in form]
    fields = _Fields()
    fields.feed(form)
    return fields.values


def submit(browser: Browser, path: str, shown: HttpResponse, draft: str = "", /, **typed: str) -> HttpResponse:
    """Changes some fields of a form that is `shown`, and posts it."""
    return browser.post(path, list((values(shown, draft) | typed).items()))


def errors(shown: HttpResponse) -> dict[str, str]:
    """The text of each error that is beside a field, by the field's name."""
    found = re.findall(r'<small id="about-([\w-]+)" class="wrong">(.*?)</small>', shown.body.decode())
    return {name: html.unescape(re.sub("<[^>]*>", "", text)) for name, text in found}
