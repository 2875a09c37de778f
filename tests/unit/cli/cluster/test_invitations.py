"""The commands `invite`, `invite ls` and `invite rm`."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.formats.invitation_code import InvitationCode
from tests.unit.cli.conftest import Reply

PATH = "/v1/invitations"
INVITATION = {
    "id": "0123456789ab",
    "state": "open",
    "uses": 2,
    "used_by": ["db1"],
    "expires_at": "2030-01-01T01:00:00Z",
}


def test_invite_prints_only_the_install_command_on_stdout(cli: Any, agent: Any) -> None:
    agent.will_respond("POST", PATH, Reply(201, INVITATION | {"code": "mi1-abc"}))
    result = cli("invite", "--uses", "2", "--for", "10m")
    assert (result.exit_code, result.stdout) == (0, "meshcron install --invite mi1-abc\n")
    assert "Invitation 0123456789ab admits 2 machines" in result.stderr
    commands = [line.partition("#")[0].strip() for line in result.stderr.splitlines() if "--invite" in line]
    assert commands == [
        f"sudo {name} --invite -" for name in ("meshcron install", "scripts/install", "./meshcron install")
    ]
    assert agent.requests[-1].body == {"uses": 2, "expires_in": "10m"}


@pytest.mark.parametrize(
    ("join_ports", "expected"),
    [
        ([8946], "by default, TCP ports 8946, 8947 and 8948"),
        ([8946, 8946, 8946], "by default, TCP ports 8946, 8947 and 8948"),
        ([9001], "TCP port 9001 for joining, and the configured mesh_port and pub_port"),
        ([9001, 8946], "TCP ports 8946 and 9001 for joining, and the configured mesh_port and pub_port"),
    ],
    ids=["one voter", "three voters", "another port", "different ports"],
)
def test_invite_names_the_ports_to_open_on_stderr(cli: Any, agent: Any, join_ports: list[int], expected: str) -> None:
    gates = tuple((f"192.0.2.{number}", port) for number, port in enumerate(join_ports, 1))
    code = InvitationCode(gate_key=bytes(32), secret=bytes(16), cluster_tag=bytes(4), gates=gates).text
    agent.will_respond("POST", PATH, Reply(201, INVITATION | {"code": code}))
    result = cli("invite")
    assert result.stdout == f"meshcron install --invite {code}\n"
    assert f"The new machine must reach 192.0.2.1 and any other voter on three ports ({expected}).\n" in result.stderr


def test_invite_fails_if_the_response_has_no_code(cli: Any, agent: Any) -> None:
    agent.will_respond("POST", PATH, Reply(201, INVITATION))
    result = cli("invite")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "meshcron invite rm 0123456789ab" in result.stderr


def test_invite_ls_creates_no_invitation(cli: Any, agent: Any) -> None:
    agent.will_respond("GET", PATH, Reply(200, [INVITATION]))
    row = cli("invite", "ls").stdout.splitlines()[1].split()
    assert (row[:5], row[-1]) == (["0123456789ab", "open", "1", "of", "2"], "db1")
    assert [one.method for one in agent.requests] == ["GET"]


def test_revoking_an_invitation_warns_about_machines_that_have_already_used_it(cli: Any, agent: Any) -> None:
    agent.will_respond("DELETE", f"{PATH}/0123456789ab", Reply(200, INVITATION))
    result = cli("invite", "rm", "0123456789ab")
    assert (result.exit_code, result.stdout) == (0, "Revoked invitation 0123456789ab.\n")
    assert "already used by db1" in result.stderr


def test_invite_rm_neither_sends_nor_prints_an_invitation_code(cli: Any, agent: Any) -> None:
    """An invitation code is a secret, and would appear in the agent's access log if it were sent in the URL."""
    result = cli("invite", "rm", "mi1-abc")
    assert (result.exit_code, agent.requests) == (2, [])
    assert "mi1-abc" not in result.stderr
