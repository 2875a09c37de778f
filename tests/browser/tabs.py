"""A tab of Chromium and a tab of Firefox with the same methods, so that one test runs in both browsers."""

from __future__ import annotations

from typing import Any

from playwright.sync_api import Page

from tests.browser import firefox as webdriver
from tests.browser.firefox import Firefox

SET_HIDDEN = """hidden => {
    Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});
    document.dispatchEvent(new Event('visibilitychange'));
}"""


class ChromiumTab:
    """Playwright keeps every page visible, so `hide` only makes the page's scripts believe that it is hidden."""

    def __init__(self, page: Page) -> None:
        self.page = page

    def open(self, url: str) -> None:
        self.page.goto(url)

    def open_beside(self, url: str) -> None:
        """Hides this tab, and continues in a new one."""
        self.hide()
        self.page = self.page.context.new_page()
        self.open(url)

    def evaluate(self, expression: str) -> Any:
        return self.page.evaluate(expression)

    def click(self, selector: str) -> None:
        self.page.click(selector)

    def click_and_load(self, selector: str) -> None:
        with self.page.expect_navigation():
            self.page.click(selector)

    def fill(self, selector: str, text: str) -> None:
        self.page.fill(selector, text)

    def press(self, selector: str, key: str) -> None:
        self.page.press(selector, key)

    def hide(self) -> None:
        self.page.evaluate(SET_HIDDEN, True)

    def show(self) -> None:
        self.page.evaluate(SET_HIDDEN, False)


class FirefoxTab:
    """`hide` really puts the tab into the background."""

    def __init__(self, firefox: Firefox) -> None:
        self._firefox = firefox
        self.open, self.evaluate, self.fill = firefox.open, firefox.evaluate, firefox.fill
        self.click, self.click_and_load = firefox.click, firefox.click_and_load

    def open_beside(self, url: str) -> None:
        """Hides this tab, and continues in a new one."""
        self._firefox.new_tab(url)

    def press(self, selector: str, key: str) -> None:
        self._firefox.type(selector, {"Home": webdriver.HOME, "PageUp": webdriver.PAGE_UP}[key])

    def hide(self) -> None:
        hidden = self._firefox.tab
        self._firefox.new_tab("about:blank")
        self._firefox.switch_to(hidden, show=False)
        self._firefox.wait_until("document.hidden")

    def show(self) -> None:
        self._firefox.switch_to(self._firefox.tab)
        self._firefox.wait_until("!document.hidden")


Tab = ChromiumTab | FirefoxTab
