"""A tab that can be hidden and gets key presses, with the same methods in Chromium and in Firefox."""

from __future__ import annotations

from playwright.sync_api import Page

from tests.browser import firefox as webdriver
from tests.browser.chromium import Chromium
from tests.browser.firefox import Firefox

SET_HIDDEN = """hidden => {
    Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});
    document.dispatchEvent(new Event('visibilitychange'));
}"""


class ChromiumTab(Chromium):
    """Playwright keeps every page visible, so `hide` only makes the page's scripts believe that it is hidden."""

    def __init__(self, page: Page) -> None:
        super().__init__(page.context)
        self.tab = page

    def open_beside(self, url: str) -> None:
        """Hides this tab, and continues in a new one."""
        self.hide()
        self.new_tab(url)

    def press(self, selector: str, key: str) -> None:
        self.tab.press(selector, key)

    def hide(self) -> None:
        self.tab.evaluate(SET_HIDDEN, True)

    def show(self) -> None:
        self.tab.evaluate(SET_HIDDEN, False)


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
