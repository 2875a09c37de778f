"""Reads the fields of the job form as a browser would submit them."""

from __future__ import annotations

import re
from html import unescape
from html.parser import HTMLParser

from meshcron.web.job_choices import PICKED, joined
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page, text

HIDDEN = re.compile(r'<input type="hidden" name="(\w+)" value="([^"]*)">')


class _Form(HTMLParser):
    """Collects what a browser would submit (HTML standard, "constructing the entry list")."""

    def __init__(self) -> None:
        super().__init__()
        self.values: dict[str, str] = {}
        self._select = self._area = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {key: value or "" for key, value in attrs}
        if given.get("type") == "checkbox" and given["name"] in PICKED:  # the agent joins repeated names like this
            if "checked" in given:
                self.values[given["name"]] = joined(given["name"], [self.values[given["name"]], given["value"]])
        elif tag == "input" and (given.get("type") != "checkbox" or "checked" in given):
            self.values[given["name"]] = re.sub("[\r\n]", "", given["value"])
        elif tag == "select":
            self._select = given["name"]
        elif tag == "option" and ("selected" in given or self._select not in self.values):
            self.values[self._select] = given["value"]
        elif tag == "textarea":
            self._area = given["name"]

    def handle_data(self, data: str) -> None:
        if self._area:
            self.values[self._area], self._area = re.sub("\r\n?", "\n", data).removeprefix("\n"), ""


def fields(html: str) -> dict[str, str]:
    """The values of the job form on a page."""
    form = _Form()
    form.feed(html[html.index('<form class="editor"') :].partition("</form>")[0])
    return form.values


def errors(html: str) -> dict[str, str]:
    """The error beside each input that has one."""
    found = re.findall(r'(?s)id="about-([\w.]+)" class="wrong">(.*?)</small>', html)
    return {name: unescape(text(error)) for name, error in found}


def new_form(browser: Browser) -> dict[str, str]:
    """A blank form in which the user has chosen all machines."""
    return fields(page(browser, "/ui/new")) | {"on": "all"}
