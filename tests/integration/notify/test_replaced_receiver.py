"""A real agent's mail password expires, and `notify add --replace` repairs the receiver."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.notify.loopback import Mailbox
from tests.ports import HERE

pytestmark = pytest.mark.slow


def test_an_alert_arrives_when_an_expired_password_is_replaced(tmp_path: Path) -> None:
    agent = RealAgent(tmp_path / "data")
    data_dir = ("--data-dir", agent.directory)
    for password in ("expired", "current"):
        (tmp_path / password).write_text(password)

    def warnings() -> list[str]:
        return [text for text in agent.call("GET", "/v1/")["mesh"]["warnings"] if "'me'" in text]

    agent.start()
    try:
        with Mailbox(password="current") as box:
            add = ("notify", "add", "me", "me@example.org", "--server", f"smtp://ops@{HERE}:{box.port}", *data_dir)
            cli(*add, "--password-file", tmp_path / "expired")
            agent.add("backup", "false")
            agent.call("POST", "/v1/jobs/backup/run")
            [warning] = wait_for(warnings, "the warning")
            assert "535" in warning
            assert "--replace" in warning.partition(". Try: ")[2]

            cli(*add, "--replace", "--password-file", tmp_path / "current")
            assert [mail["Subject"].startswith("backup failed") for mail in box.wait(1)] == [True]
            wait_for(lambda: not warnings(), "the end of the warning")
    finally:
        agent.stop()
