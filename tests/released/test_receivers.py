"""Release 8034c91 stored the credentials of receivers in plain text. An upgrade encrypts them, and erases that text."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from meshcron.runtime.credentials import new_key, write_private
from tests.integration.agent.real_agent import wait_for
from tests.released.releases import R_8034C91
from tests.released.upgraded import WAIT_SECONDS, UpgradedAgent, known_part, stopped_agents

CREDENTIALS = (b"throw-away mail password", b"whsec_dGhyb3ctYXdheSBzaWduaW5nIGtleQ==", b"hook.example.org/throw-away")


def plain_credentials(agent: UpgradedAgent) -> set[bytes]:
    """The credentials that are in any file of the data directory."""
    found = set()
    for path in agent.directory.rglob("*"):
        with suppress(FileNotFoundError):  # a temporary file
            content = path.read_bytes() if path.is_file() else b""
            found |= {one for one in CREDENTIALS if one in content}
    return found


@pytest.mark.slow
def test_an_upgrade_erases_plain_credentials_and_the_receivers_survive_a_key_rotation(tmp_path: Path) -> None:
    with stopped_agents(R_8034C91, tmp_path, "data") as [agent]:
        assert plain_credentials(agent) == set(CREDENTIALS)
        agent.start()
        agent.wait_until_ready()
        wait_for(lambda: not plain_credentials(agent), "the erasure of the credentials", WAIT_SECONDS)

        key = new_key()
        write_private(tmp_path / "new.key", key.text + "\n")
        done = agent.run_command("key", "rotate", "--file", tmp_path / "new.key", "--yes")
        assert done.returncode == 0, done
        agent.kill()
        (tmp_path / "new.key").replace(tmp_path / "cluster.key")
        agent.start()
        agent.wait_until_ready()

        receivers, recorded = agent.call("GET", "/v1/notify"), R_8034C91.responses["notify"]
        assert agent.call("GET", "/v1/")["mesh"]["fingerprint"] == key.fingerprint
        assert known_part(receivers, recorded) == recorded
        assert [one["name"] for one in receivers if "warnings" in one] == [], "credentials cannot be decrypted"
        assert plain_credentials(agent) == set()
        assert [one for one in CREDENTIALS if one.decode() in agent.log] == []
