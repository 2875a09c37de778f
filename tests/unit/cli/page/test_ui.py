"""`meshcron ui`: a link that opens the web page."""

from __future__ import annotations

import json
import webbrowser
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

PATH = "/ui/login?link=abc"


@pytest.fixture
def opened(agent: Any, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The URLs that a browser was asked to open, on a machine with a screen."""
    made = {"path": PATH, "valid_seconds": 60}
    agent.will_answer("POST", "/v1/login-links", type("Reply", (), {"status": 201, "value": made, "headers": {}})())
    found: list[str] = []

    def opens(url: str) -> bool:
        found.append(url)
        return True

    monkeypatch.setattr(webbrowser, "open", opens)
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.delenv("SSH_CONNECTION", raising=False)
    return found


def test_opens_the_page(cli: Any, opened: list[str]) -> None:
    """Somebody at his desk types it: the browser opens, and the link stands there for another one."""
    result = cli("ui")
    assert (result.exit_code, result.stderr) == (0, "")
    assert opened == [result.stdout.strip()]
    assert opened[0].endswith(PATH)


def test_over_ssh(cli: Any, opened: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Over ssh no browser opens. The API listens on loopback, so the tunnel that leads there is named, too."""
    monkeypatch.setenv("SSH_CONNECTION", "10.0.0.1 22 10.0.0.2 22")
    result = cli("ui")
    port = result.stdout.partition("127.0.0.1:")[2].partition("/")[0]
    assert opened == []
    assert f"ssh -L {port}:127.0.0.1:{port} " in result.stderr


def test_json(cli: Any, opened: list[str]) -> None:
    """A script gets the link."""
    made = json.loads(cli("ui", "--json").stdout)
    assert (made["url"].endswith(PATH), made["valid_seconds"], opened) == (True, 60, [])


def test_older_agent(cli: Any, agent: Any) -> None:
    """An agent of the first release has no page."""
    missing = {"error": {"code": "no_such_path", "message": "there is nothing at this path", "hint": "", "field": ""}}
    agent.will_answer("POST", "/v1/login-links", type("Reply", (), {"status": 404, "value": missing, "headers": {}})())
    result = cli("ui")
    assert result.exit_code != 0
    assert "has no web UI; upgrade meshcron" in result.stderr


@pytest.mark.parametrize("page", ["http://192.0.2.7:8080", "https://cron.example.org"])
@pytest.mark.parametrize("is_local", [True, False])
def test_a_page_that_other_machines_reach(cli: Any, agent: Any, tmp_path: Path, page: str, is_local: bool) -> None:
    """The link has the address that notifications use. An address that the user chose, such as a tunnel, stays."""
    made = {"path": PATH, "valid_seconds": 60, "page_url": page}
    agent.will_answer("POST", "/v1/login-links", SimpleNamespace(status=201, value=made, headers={}))
    url = agent.url.replace("127.0.0.1", "0.0.0.0") if is_local else "http://127.0.0.1:1"
    (tmp_path / "agent.json").write_text(json.dumps({"url": url, "pid": 1}))
    result = cli("ui", "--no-open", "--data-dir", str(tmp_path))
    assert result.stdout == f"{page if is_local else agent.url}{PATH}\n"
    assert ("only on this machine" in result.stderr) is not is_local


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["--role", "admin"], "require --share"),
        (["--unshare", "--plain"], "require --share"),
        (["--share", "--unshare"], "only one of"),
        (["--share", "--open"], "only one of"),
        (["--share"], "on the machine of a running agent"),
    ],
)
def test_sharing_is_refused(cli: Any, opened: list[str], words: list[str], why: str) -> None:
    """Options that do not go together, and an agent that is not on this machine."""
    result = cli("ui", *words)
    assert (result.exit_code != 0, why in result.stderr, result.stdout, opened) == (True, True, "", [])
