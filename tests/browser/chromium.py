"""Gives Chromium the methods of `Firefox`, so that one test can run in both browsers."""

from __future__ import annotations

from typing import Any

from playwright.sync_api import BrowserContext, Error, Page


class Chromium:
    """The tabs of one browser context. Commands go to the current tab."""

    tab: Page

    def __init__(self, context: BrowserContext) -> None:
        self._context = context

    def open(self, url: str) -> None:
        self.tab.goto(url)

    def back(self) -> None:
        self.tab.go_back()

    def forward(self) -> None:
        self.tab.go_forward()

    def reload(self) -> None:
        self.tab.reload()

    @property
    def url(self) -> str:
        return self.tab.url

    def click(self, selector: str) -> None:
        self.tab.click(selector)

    def click_and_load(self, selector: str) -> None:
        with self.tab.expect_navigation():
            self.tab.click(selector)

    def fill(self, selector: str, text: str) -> None:
        self.tab.fill(selector, text)

    def text(self, selector: str) -> str:
        return self.tab.inner_text(selector)

    def value(self, selector: str, name: str = "value") -> Any:
        return self.tab.locator(selector).first.evaluate("(element, name) => element[name]", name)

    def evaluate(self, expression: str, *arguments: object) -> Any:
        return self.tab.evaluate(_function(expression), list(arguments))

    def wait_until(self, expression: str, *arguments: object) -> None:
        self.tab.wait_for_function(_function(expression), arg=list(arguments))

    def holds(self, condition: str) -> bool:
        """False also if the page is replaced during the evaluation."""
        try:
            return bool(self.evaluate(condition))
        except Error:
            return False

    def new_window(self, url: str) -> None:
        """Playwright keeps every tab visible."""
        self.new_tab(url)

    def new_tab(self, url: str) -> Page:
        self.tab = self._context.new_page()
        self.open(url)
        return self.tab

    def switch_to(self, tab: Page) -> None:
        self.tab = tab

    def close_tab(self) -> None:
        self.tab.close()


def _function(expression: str) -> str:
    return f"values => (function () {{ return ({expression}); }})(...values)"
