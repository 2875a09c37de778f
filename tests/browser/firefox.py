"""Drives the system's Firefox over its Marionette protocol, because Playwright needs a build of its own.

Elements are selected by CSS, or by XPath if the selector begins with `//`. A method that takes a selector waits for
the element. Tests get a `Firefox` from the fixture `firefox`, and need the marker `named`.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

from tests.ports import HERE, free_port

WAIT_SECONDS = 20
"""The timeout for a page, an element or a condition."""

START_SECONDS = 90

HOME, END, PAGE_UP, ENTER = "\ue011", "\ue010", "\ue00e", "\ue007"
"""WebDriver's codes of these keys, for `type`."""

ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
"""The key under which WebDriver returns the ID of an element."""


class FirefoxError(Exception):
    """Firefox has rejected a command, or a script has thrown an exception."""


class Firefox:
    """A session with one window. Commands go to the current tab."""

    def __init__(self, connection: socket.socket) -> None:
        self._stream = connection.makefile("rwb")
        self._ids = count(1)
        self._receive()  # the greeting
        timeouts = dict.fromkeys(("implicit", "pageLoad", "script"), WAIT_SECONDS * 1000)
        self.command("WebDriver:NewSession", timeouts=timeouts)
        self.resize(1280, 900)

    def command(self, name: str, /, **parameters: object) -> Any:
        """Sends a command, and returns its value. A message is JSON, preceded by its length and a colon."""
        message = json.dumps([0, next(self._ids), name, parameters]).encode()
        self._stream.write(b"%d:%s" % (len(message), message))
        self._stream.flush()
        _, _, error, response = self._receive()
        if error:
            raise FirefoxError(f"{name}: {error['error']}: {error['message']}")
        return response.get("value", response) if isinstance(response, dict) else response

    def _receive(self) -> Any:
        length = b""
        while (digit := self._stream.read(1)) != b":":
            assert digit, "Firefox has closed the connection"
            length += digit
        return json.loads(self._stream.read(int(length)))

    # ---- Navigation. Each method returns when the page has loaded.

    def open(self, url: str) -> None:
        self.command("WebDriver:Navigate", url=url)

    def back(self) -> None:
        self.command("WebDriver:Back")

    def forward(self) -> None:
        self.command("WebDriver:Forward")

    def reload(self) -> None:
        self.command("WebDriver:Refresh")

    @property
    def url(self) -> str:
        return str(self.command("WebDriver:GetCurrentURL"))

    # ---- Elements and scripts

    def _find(self, selector: str) -> str:
        using = "xpath" if selector.startswith("//") else "css selector"
        return str(self.command("WebDriver:FindElement", using=using, value=selector)[ELEMENT])

    def click(self, selector: str) -> None:
        """As Playwright does, finds the element again if a live update has replaced it before the click."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            try:
                self.command("WebDriver:ElementClick", id=self._find(selector))
            except FirefoxError as error:
                if "stale element reference" not in str(error) or time.monotonic() > deadline:
                    raise
            else:
                return

    def click_and_load(self, selector: str) -> None:
        """Clicks a link or a button, and waits for the next page. `click` can return before a form is submitted."""
        self.evaluate("document.isLeft = true")
        self.click(selector)
        self.wait_until("!document.isLeft && document.readyState === 'complete'")

    def type(self, selector: str, keys: str) -> None:
        """Focuses an element and presses keys. In a field, they add to its text."""
        self.command("WebDriver:ElementSendKeys", id=self._find(selector), text=keys)

    def fill(self, selector: str, text: str) -> None:
        """Replaces the text of a field."""
        self.command("WebDriver:ElementClear", id=self._find(selector))
        self.type(selector, text)

    def text(self, selector: str) -> str:
        """The visible text of an element."""
        return str(self.command("WebDriver:GetElementText", id=self._find(selector)))

    def value(self, selector: str, name: str = "value") -> Any:
        """A property of an element, such as `value` or `checked`."""
        return self.command("WebDriver:GetElementProperty", id=self._find(selector), name=name)

    def evaluate(self, expression: str, *arguments: object) -> Any:
        """The value of a JavaScript expression, which can use `arguments`. A promise is awaited."""
        return self.command("WebDriver:ExecuteScript", script=f"return ({expression})", args=arguments)

    def wait_until(self, expression: str, *arguments: object) -> Any:
        """Waits until an expression is truthy, and returns its value. The page may be replaced meanwhile."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            try:
                if outcome := self.evaluate(expression, *arguments):
                    return outcome
            except FirefoxError as error:
                outcome = error
            assert time.monotonic() < deadline, f"timed out: {expression} is {outcome!r} on {self.url}"
            time.sleep(0.05)

    def holds(self, condition: str) -> bool:
        """False also if the page is replaced during the evaluation."""
        try:
            return bool(self.evaluate(condition))
        except FirefoxError:
            return False

    def wait_for_text(self, selector: str, text: str) -> None:
        """Waits until the first element with this CSS selector contains a text."""
        self.wait_until(f"document.querySelector({selector!r}).innerText.includes({json.dumps(text)})")

    # ---- Tabs and the window

    @property
    def tab(self) -> str:
        """The handle of the current tab."""
        return str(self.command("WebDriver:GetWindowHandle"))

    def new_tab(self, url: str) -> str:
        """Opens a URL in a new tab, which becomes the current one. The other tabs are hidden."""
        self.switch_to(self.command("WebDriver:NewWindow", type="tab", focus=True)["handle"])
        self.open(url)
        return self.tab

    def new_window(self, url: str) -> None:
        """Opens a URL in a new window, which becomes the current one. The other windows stay visible."""
        self.switch_to(self.command("WebDriver:NewWindow", type="window", focus=True)["handle"])
        self.open(url)

    def duplicate_tab(self) -> str:
        """Duplicates the current tab as its menu does. The copy becomes the current tab."""
        url, before = self.url, set(self.command("WebDriver:GetWindowHandles"))
        self.command("Marionette:SetContext", value="chrome")
        self.evaluate("void gBrowser.duplicateTab(gBrowser.selectedTab)")
        self.command("Marionette:SetContext", value="content")
        (copy,) = set(self.command("WebDriver:GetWindowHandles")) - before
        self.switch_to(copy)
        self.wait_until("location.href === arguments[0] && document.readyState === 'complete'", url)
        return self.tab

    def switch_to(self, tab: str, *, show: bool = True) -> None:
        """Makes a tab the current one. Without `show`, a hidden tab stays hidden."""
        self.command("WebDriver:SwitchToWindow", handle=tab, focus=show)

    def close_tab(self) -> None:
        """Closes the current tab, and switches to the last of the others."""
        self.switch_to(self.command("WebDriver:CloseWindow")[-1])

    def resize(self, width: int, height: int) -> None:
        self.command("WebDriver:SetWindowRect", width=width, height=height)

    def screenshot(self, path: Path | str) -> None:
        """Saves the whole page as a PNG file."""
        Path(path).write_bytes(base64.b64decode(self.command("WebDriver:TakeScreenshot", full=True, hash=False)))


def _preferences(marionette_port: int, closed_port: int) -> dict[str, object]:
    """Keeps Firefox's background services off the network: it resolves no name, and its proxy refuses every
    connection. Only requests to loopback bypass a proxy."""
    return {
        "marionette.port": marionette_port,
        "network.dns.disabled": True,
        "network.trr.mode": 5,  # no DNS over HTTPS
        "network.proxy.type": 1,
        "network.proxy.http": HERE,
        "network.proxy.http_port": closed_port,
        "network.proxy.ssl": HERE,
        "network.proxy.ssl_port": closed_port,
        "network.proxy.failover_direct": False,
        "network.proxy.allow_bypass": False,
        "network.captive-portal-service.enabled": False,
        "network.connectivity-service.enabled": False,
        "dom.ipc.processPrelaunch.enabled": False,  # spare processes only cost time here
    }


def _connect(process: subprocess.Popen[bytes], port: int) -> socket.socket:
    deadline = time.monotonic() + START_SECONDS
    while True:
        with suppress(ConnectionRefusedError):
            return socket.create_connection((HERE, port), timeout=START_SECONDS)
        assert process.poll() is None, "Firefox has exited: see firefox.log"
        assert time.monotonic() < deadline, "Firefox did not start: see firefox.log"
        time.sleep(0.1)


@contextmanager
def launched_firefox(directory: Path) -> Iterator[Firefox]:
    """A headless Firefox with a new profile. Its files and its log are in `directory`."""
    program = shutil.which("firefox-esr")
    assert program, "needs Firefox. Try: apt-get install firefox-esr"
    profile, port = directory / "profile", free_port()
    profile.mkdir(parents=True)
    with socket.socket() as proxy, (directory / "firefox.log").open("wb") as log:
        proxy.bind((HERE, 0))  # it never listens
        preferences = _preferences(port, proxy.getsockname()[1])
        lines = (f'user_pref("{name}", {json.dumps(value)});\n' for name, value in preferences.items())
        (profile / "user.js").write_text("".join(lines))
        process = subprocess.Popen(
            # `duplicate_tab` needs the system access, because WebDriver has no such command.
            [
                program,
                "--headless",
                "--no-remote",
                "--marionette",
                "--remote-allow-system-access",
                "--profile",
                profile,
            ],
            env={"PATH": os.environ["PATH"], "HOME": str(directory), "TZ": "UTC", "MOZ_CRASHREPORTER_DISABLE": "1"},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            with _connect(process, port) as connection:
                yield Firefox(connection)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
