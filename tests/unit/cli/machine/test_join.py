"""How `join` reads an invitation code, and what it refuses before it uses the code. No test here reaches a
join port."""

import pytest
from click.testing import CliRunner

from meshcron.cli.base.failures import Failure
from meshcron.cli.machine import service
from meshcron.cli.root import root
from meshcron.formats.invitation_code import InvitationCode
from meshcron.formats.messages import REMOVED
from meshcron.net.keys import GATE, ClusterKey
from meshcron.runtime.recovery import voter_note
from meshcron.vault import public_key_of

KEY = ClusterKey(bytes.fromhex("5e1f0a93c7d24b68a1f3e09d7c52b846903af1d6e27c485b0d9a63f2c81e74b5"))
GATES = (("127.0.0.1", 1),)
CODE = InvitationCode(
    gate_key=public_key_of(KEY.derive(GATE)), secret=bytes(16), cluster_tag=bytes(4), gates=GATES
).text


@pytest.fixture
def join(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "installed", lambda: False)
    return lambda *args, **more: CliRunner().invoke(root, ["join", "--data-dir", str(tmp_path), *args], **more)


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_join_accepts_a_machine_that_already_has_the_cluster_key(join, tmp_path, encoding):
    """An interrupted `join` may already have stored the cluster key. A second `join` succeeds, and saves the addresses
    from the invitation code."""
    (tmp_path / "cluster.key").write_text(KEY.text)
    # The invitation code is read from stdin, and ends with CRLF.
    result = join("-", input=f"{CODE}\r\n".encode(encoding))
    assert result.exit_code == 0, result.stderr
    assert (voter_note.gates(tmp_path), voter_note.is_invited(tmp_path)) == (GATES, True)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (b"", "is empty"),
        (KEY.text, "does not begin with"),
        (CODE[:-2], "the invitation code is mistyped"),
        (b"a" * 20_000, "the limit"),
        (CODE.encode("utf-16-le"), "UTF-16"),
    ],
    ids=["empty", "key", "cut", "long", "utf-16"],
)
def test_an_invalid_invitation_code_changes_nothing(join, tmp_path, given, reason):
    result = join("-", input=given)
    assert (result.exit_code, reason in result.stderr, list(tmp_path.iterdir())) == (2, True, [])


def test_a_key_file_that_cannot_be_written_is_refused(join, tmp_path):
    result = join(CODE, "--key-file", str(tmp_path / "missing" / "key"))
    assert (result.exit_code, "cannot write the cluster key" in result.stderr) == (1, True)


def test_waiting_for_the_service_of_a_removed_machine_ends_at_once_with_the_remedy(monkeypatch):
    monkeypatch.setattr(service, "has_systemd", lambda: False)
    monkeypatch.setattr(service, "running", lambda: True)
    monkeypatch.setattr(service, "client", lambda: None)
    monkeypatch.setattr(service, "why_not_ready", lambda _: f"this agent is no longer a member: {REMOVED}")
    with pytest.raises(Failure, match=r'was removed from its cluster.*"meshcron join -"'):
        service.wait_until_ready(report=pytest.fail)
