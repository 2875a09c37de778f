"""The command `meshcron ui`, which creates a login link for the web UI."""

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
    """The URLs that the browser was asked to open, on a machine with a display."""
    link = {"path": PATH, "valid_seconds": 60}
    agent.will_respond("POST", "/v1/login-links", type("Reply", (), {"status": 201, "value": link, "headers": {}})())
    found: list[str] = []

    def opens(url: str) -> bool:
        found.append(url)
        return True

    monkeypatch.setattr(webbrowser, "open", opens)
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.delenv("SSH_CONNECTION", raising=False)
    return found


def test_ui_opens_the_browser_and_prints_the_link(cli: Any, opened: list[str]) -> None:
    """On a desktop, `ui` opens the login link, and also prints it for use in another browser."""
    result = cli("ui")
    assert (result.exit_code, result.stderr) == (0, "")
    assert opened == [result.stdout.strip()]
    assert opened[0].endswith(PATH)


def test_ui_over_ssh_suggests_a_tunnel_instead_of_opening_a_browser(
    cli: Any, opened: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The API listens on loopback, so the hint shows the `ssh -L` command that reaches it."""
    monkeypatch.setenv("SSH_CONNECTION", "10.0.0.1 22 10.0.0.2 22")
    result = cli("ui")
    port = result.stdout.partition("127.0.0.1:")[2].partition("/")[0]
    assert opened == []
    assert f"ssh -L {port}:127.0.0.1:{port} " in result.stderr


def test_ui_with_json_prints_the_link_and_opens_no_browser(cli: Any, opened: list[str]) -> None:
    link = json.loads(cli("ui", "--json").stdout)
    assert (link["url"].endswith(PATH), link["valid_seconds"], opened) == (True, 60, [])


@pytest.mark.parametrize("page", ["http://192.0.2.7:8080", "https://cron.example.org"])
@pytest.mark.parametrize("is_local", [True, False])
def test_the_login_link_uses_the_public_url_only_for_the_local_agent(
    cli: Any, agent: Any, tmp_path: Path, page: str, is_local: bool
) -> None:
    """`meshcron ui` normally prints a link to the public URL of the web UI. If the user reaches the agent at another
    address, such as an SSH tunnel, the link uses that address instead."""
    link = {"path": PATH, "valid_seconds": 60, "page_url": page}
    agent.will_respond("POST", "/v1/login-links", SimpleNamespace(status=201, value=link, headers={}))
    url = agent.url.replace("127.0.0.1", "0.0.0.0") if is_local else "http://127.0.0.1:1"
    (tmp_path / "agent.json").write_text(json.dumps({"url": url, "pid": 1}))
    result = cli("ui", "--no-open", "--data-dir", str(tmp_path))
    assert result.stdout == f"{page if is_local else agent.url}{PATH}\n"
    assert ("only on this machine" in result.stderr) is not is_local


@pytest.mark.parametrize(
    ("args", "why"),
    [
        (["--role", "admin"], "require --share"),
        (["--unshare", "--plain"], "require --share"),
        (["--share", "--unshare"], "only one of"),
        (["--share", "--open"], "only one of"),
        (["--share"], "on the machine of a running agent"),
    ],
)
def test_sharing_is_refused_with_conflicting_options_or_a_remote_agent(
    cli: Any, opened: list[str], args: list[str], why: str
) -> None:
    result = cli("ui", *args)
    assert (result.exit_code != 0, why in result.stderr, result.stdout, opened) == (True, True, "", [])
