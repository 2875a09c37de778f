"""Makes one call as a user would: a request, a submitted form, a command or a script."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import urlencode

from agents import ROOT, environment
from call_data import TimedAgent
from call_placeholders import Placeholders
from call_table import Call

TIMEOUT_SECONDS = 120

LAUNCHER = """
import os, sys
_, status, usage = os.wait4(os.posix_spawn(sys.argv[2], sys.argv[2:], os.environ), 0)
os.write(int(sys.argv[1]), f"{usage.ru_utime + usage.ru_stime} {usage.ru_maxrss}".encode())
sys.exit(os.waitstatus_to_exitcode(status))
"""
"""Reports what a program has used. A direct child of the benchmark would inherit the benchmark's peak memory."""


@dataclass(frozen=True)
class Outcome:
    code: int
    output: bytes
    cpu_s: float
    peak_bytes: int = 0


class Forms(HTMLParser):
    """The fields that a browser would submit for each form of a page."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.forms: list[dict[str, str]] = []
        self._open = ""
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {key: value or "" for key, value in attrs}
        if tag == "form":
            self.forms.append({})
        elif tag in {"textarea", "select"}:
            self._open = given.get("name", "")
        elif tag == "option" and self._open and ("selected" in given or self._open not in self.forms[-1]):
            self.forms[-1][self._open] = given.get("value", "")
        elif (
            tag == "input"
            and "name" in given
            and ("checked" in given or given.get("type") not in {"checkbox", "radio"})
        ):
            self.forms[-1][given["name"]] = given.get("value", "on" if "checked" in given else "")

    def handle_data(self, data: str) -> None:
        if self._open and self.lasttag == "textarea":
            self.forms[-1][self._open] = data.removeprefix("\n")

    def handle_endtag(self, tag: str) -> None:
        if tag in {"textarea", "select"}:
            self._open = ""


def stub_programs(directory: Path) -> str:
    """Write stubs for the programs that meshcron may start, and return a PATH that finds them first."""
    directory.mkdir()
    stubs = {"docker": "", "podman": "", "browser": "", "editor": 'sed -i "s/@yearly/0 0 2 1 */" "$1"'}
    for name, command in stubs.items():
        (directory / name).write_text(f"#!/bin/sh\n{command}\n")
        (directory / name).chmod(0o755)
    return f"{directory}:{os.environ['PATH']}"


@dataclass(frozen=True)
class Clients:
    agent: TimedAgent
    bytecode: Path
    path: str
    source: Path = ROOT
    """The checkout whose command line runs."""

    def prepare(self, call: Call, values: Placeholders) -> Callable[[], Outcome]:
        """Do everything that is not timed, and return the function that makes the call."""
        first, *rest = (str(values.fill(word)) for word in call.line.split())
        body = values.fill(call.body)
        if first == "meshcron":
            return lambda: self._run([sys.executable, "-m", "meshcron", *rest], body, call.variables)
        if first.startswith("scripts/"):
            return lambda: self._run([str(ROOT / first), *rest], body)
        if call.form is not None:
            form = self._form(rest[0], values.fill(call.form))
            return lambda: self._request(first, rest[0], form, "application/x-www-form-urlencoded")
        text = None if body is None else json.dumps(body)
        return lambda: self._request(first, rest[0], text, "application/json")

    def _form(self, path: str, changes: Mapping[str, object]) -> str:
        """The page's form that has the most fields of `changes`, with those values. None keeps a value."""
        forms = [form for form in Forms(self.agent.read(path).decode()).forms if "form_key" in form]
        form = max(forms, key=lambda form: len(form.keys() & changes.keys()))
        return urlencode(form | {name: value for name, value in changes.items() if value is not None})

    def _request(self, method: str, path: str, body: str | None, content_type: str) -> Outcome:
        began = time.thread_time()
        connection = http.client.HTTPConnection("127.0.0.1", self.agent.port, timeout=TIMEOUT_SECONDS)
        try:
            headers = {"Authorization": f"Bearer {self.agent.token}", "Content-Type": content_type}
            if not path.startswith("/v1"):
                headers["Accept"] = "text/html"
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            is_endless = response.getheader("Content-Type", "").startswith("text/event-stream")
            output = response.readline() if is_endless else response.read()
        finally:
            connection.close()
        return Outcome(response.status, output, time.thread_time() - began)

    def _run(self, command: list[str], typed: str | None, more: Mapping[str, str] | None = None) -> Outcome:
        home = self.agent.directory.parent
        (home / "config.toml").touch()
        variables = environment(self.bytecode, self.source) | {
            **(more or {}),
            "MESHCRON_DATA_DIR": str(self.agent.directory),
            "MESHCRON_CONFIG": str(home / "config.toml"),
            "PATH": self.path,
            "BROWSER": "browser",
            "VISUAL": "editor",
        }
        with (home / "usage").open("w+") as usage:
            done = subprocess.run(
                [sys.executable, "-S", "-c", LAUNCHER, str(usage.fileno()), *command],
                input=(typed or "").encode(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=variables,
                cwd=home,
                pass_fds=[usage.fileno()],
                timeout=TIMEOUT_SECONDS,
                check=False,
            )
            usage.seek(0)
            cpu_s, peak_kib = usage.read().split()
        return Outcome(done.returncode, done.stdout, float(cpu_s), int(peak_kib) * 1024)
