"""How the CLI finds the URL of an agent and the token to send to it."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.base.local import URL_DEFAULT, ApiAccess, ConnectionOptions, find, find_again, no_token


def connection_options(
    directory: Path, url: str | None = None, token_file: Path | None = None, **environment: str
) -> ConnectionOptions:
    return ConnectionOptions(url, token_file, directory, environment)


def write_agent_files(
    directory: Path, url: str = "http://127.0.0.1:1234", token: str = "local-secret", pid: int = 0
) -> None:
    record = {
        "pid": pid or os.getpid(),
        "name": "one",
        "node_id": "n",
        "url": url,
        "gate_port": 1,
        "mesh_port": 2,
        "pub_port": 3,
    }
    (directory / "agent.json").write_text(json.dumps(record), encoding="utf-8")
    (directory / "local.token").write_text(token + "\n", encoding="utf-8")


def test_the_local_agent_is_found_through_its_data_directory(tmp_path: Path) -> None:
    """Without options, the URL comes from agent.json and the token from local.token."""
    write_agent_files(tmp_path)
    assert find(connection_options(tmp_path))[:2] == ("http://127.0.0.1:1234", "local-secret")


def test_the_data_directory_may_come_from_the_environment_or_the_file(tmp_path: Path) -> None:
    """The data directory is taken from MESHCRON_DATA_DIR, or from `data_dir` in the file that MESHCRON_CONFIG names."""
    write_agent_files(tmp_path)
    by_variable = ConnectionOptions(None, None, None, {"MESHCRON_DATA_DIR": str(tmp_path)})
    assert find(by_variable).url == "http://127.0.0.1:1234"
    file = tmp_path / "m.toml"
    file.write_text(f'data_dir = "{tmp_path}"\n', encoding="utf-8")
    assert find(ConnectionOptions(None, None, None, {"MESHCRON_CONFIG": str(file)})).url == "http://127.0.0.1:1234"


@pytest.mark.parametrize("by_flag", [True, False], ids=["--data-dir", "MESHCRON_DATA_DIR"])
def test_an_explicit_data_directory_without_a_running_agent_is_an_error(tmp_path: Path, by_flag: bool) -> None:
    """A mistyped data directory must not fall back to the agent at the default address. An explicit URL still takes
    precedence."""
    directory = tmp_path / "typo"
    requested = (
        connection_options(directory)
        if by_flag
        else ConnectionOptions(None, None, None, {"MESHCRON_DATA_DIR": str(directory)})
    )
    rest = f'start one with "meshcron up --data-dir {directory}", or specify another directory or --url'
    with pytest.raises(Failure) as raised:
        find(requested)
    assert (str(raised.value), raised.value.exit_code) == (f"no agent has run in {directory}; {rest}", 4)
    directory.mkdir()
    (directory / "local.token").write_text("secret\n", encoding="utf-8")
    with pytest.raises(Failure) as raised:
        find(requested)
    assert str(raised.value) == f"no agent is running in {directory}; {rest}"
    assert find(requested._replace(url="http://127.0.0.1:1")).url == "http://127.0.0.1:1"


def test_a_restarted_agent_is_found_again(tmp_path: Path) -> None:
    """`find_again` returns the agent's new URL. It finds nothing while agent.json is missing or belongs to a dead
    process."""
    before = ApiAccess("http://127.0.0.1:1234", "local-secret")
    (tmp_path / "local.token").write_text("local-secret\n", encoding="utf-8")
    assert find_again(connection_options(tmp_path), before) is None
    with subprocess.Popen(["true"]) as dead:
        dead.wait()
    write_agent_files(tmp_path, pid=dead.pid)
    assert find_again(connection_options(tmp_path), before) is None
    write_agent_files(tmp_path, "http://127.0.0.1:4321")
    assert find_again(connection_options(tmp_path), before) == ApiAccess("http://127.0.0.1:4321", "local-secret")
    assert (
        find_again(connection_options(tmp_path, "http://127.0.0.1:1"), ApiAccess("http://127.0.0.1:1", "")) is not None
    )


@pytest.mark.parametrize("content", ["", "{", "[]", "null", '{"pid": 1}', '{"url": null}', '{"url": "ftp://x"}'])
def test_an_invalid_agent_json_falls_back_to_the_default_url(tmp_path: Path, content: str) -> None:
    """A truncated or unrelated agent.json is ignored instead of failing the command."""
    (tmp_path / "agent.json").write_text(content, encoding="utf-8")
    assert find(connection_options(tmp_path)).url == URL_DEFAULT


@pytest.mark.parametrize(
    ("recorded", "reached"),
    [
        ("http://0.0.0.0:8080", "http://127.0.0.1:8080"),
        ("http://[::]:8080", "http://[::1]:8080"),
        ("https://127.0.0.1:8443/", "https://127.0.0.1:8443"),
    ],
)
def test_an_agent_on_a_wildcard_address_is_reached_on_loopback(tmp_path: Path, recorded: str, reached: str) -> None:
    write_agent_files(tmp_path, url=recorded)
    assert find(connection_options(tmp_path)).url == reached


def test_flags_override_variables_and_variables_override_agent_files(tmp_path: Path) -> None:
    """The same precedence applies to the URL and to the token."""
    write_agent_files(tmp_path)
    file = tmp_path / "t"
    file.write_text("from-file", encoding="utf-8")
    env = {"MESHCRON_URL": "http://127.0.0.1:2", "MESHCRON_TOKEN": "from-env"}
    assert find(connection_options(tmp_path, "127.0.0.1:3", file, **env))[:2] == ("http://127.0.0.1:3", "from-file")
    assert find(connection_options(tmp_path, None, None, **env))[:2] == ("http://127.0.0.1:2", "from-env")


@pytest.mark.parametrize(
    ("url", "sent"),
    [
        ("http://127.0.0.1:1234", True),
        ("http://localhost:1234", True),
        ("http://127.0.0.1:1235", False),
        ("https://127.0.0.1:1234", False),
        ("http://other.example:1234", False),
        ("http://127.0.0.1.evil.example:1234", False),
    ],
)
def test_the_local_token_is_sent_only_to_the_local_agent(tmp_path: Path, url: str, sent: bool) -> None:
    """The local token grants full access, so it is not sent to another host, port or scheme."""
    write_agent_files(tmp_path)
    assert find(connection_options(tmp_path, url)).token == ("local-secret" if sent else "")


@pytest.mark.parametrize(
    ("recorded", "requested", "reached"),
    [
        ("http://127.0.0.1:1234", "http://localhost:1234", "http://127.0.0.1:1234"),
        ("http://127.0.0.1:1234", "http://[::1]:1234/", "http://127.0.0.1:1234"),
        ("http://192.168.1.5:1234", "192.168.1.5:1234/", "http://192.168.1.5:1234"),
        ("https://127.0.0.1:1234", "https://localhost:1234", "https://localhost:1234"),
    ],
)
def test_the_cli_replaces_localhost_with_the_exact_address_of_the_agent_before_sending_its_token(
    tmp_path: Path, recorded: str, requested: str, reached: str
) -> None:
    """The agent listens on `127.0.0.1`, but `localhost` may resolve to `::1`, where another program could listen. The
    CLI therefore connects to the agent's own address. It keeps an HTTPS URL, because the certificate identifies the
    agent."""
    write_agent_files(tmp_path, url=recorded)
    assert find(connection_options(tmp_path, requested))[:2] == (reached, "local-secret")


def test_the_token_of_an_agent_that_listens_only_on_a_lan_address_is_not_sent_to_localhost(
    tmp_path: Path,
) -> None:
    """The agent listens only on `192.168.1.5:8080`. `localhost:8080` may then be another program, or a tunnel to
    another cluster, so it must not get the agent's token."""
    write_agent_files(tmp_path, url="http://192.168.1.5:8080")
    assert find(connection_options(tmp_path)).token == "local-secret"
    assert find(connection_options(tmp_path, "localhost:8080"))[:2] == ("http://localhost:8080", "")


def test_the_cli_sends_no_token_to_the_port_of_an_agent_that_has_died(tmp_path: Path) -> None:
    """A killed agent leaves its port in `agent.json`. Another program may listen on that port by now, and must not get
    the token."""
    with subprocess.Popen(["true"]) as gone:
        gone.wait()
    write_agent_files(tmp_path, pid=gone.pid)
    found = find(connection_options(tmp_path))
    assert found[:2] == ("http://127.0.0.1:1234", "")
    assert "is not running" in found.why_no_token


@pytest.mark.skipif(os.geteuid() != 0, reason="gives a file to another user")
def test_no_token_is_sent_if_another_user_has_the_agent_pid(tmp_path: Path) -> None:
    """Process IDs are reused, so the process must belong to the owner of agent.json."""
    write_agent_files(tmp_path)
    os.chown(tmp_path / "agent.json", 65534, 65534)
    assert find(connection_options(tmp_path)).token == ""


@pytest.mark.parametrize(
    "url",
    ["ftp://x", "http://", "http://:80", "http://h:99999", "http://h?x=1", "http://u:p@h", "http://h:0", "http://[x"],
)
def test_an_invalid_agent_url_is_refused(tmp_path: Path, url: str) -> None:
    """An invalid URL exits with code 2. A URL with a password is refused too, because it would end up in logs."""
    with pytest.raises(Failure, match="is not a valid agent URL") as refused:
        find(connection_options(tmp_path, url))
    assert refused.value.exit_code == 2


@pytest.mark.parametrize("content", [b"", b"two words", "tök".encode()])
def test_a_token_file_without_a_token_is_refused(tmp_path: Path, content: bytes) -> None:
    """Content that is not a token is never sent, so a wrong file name cannot leak another file."""
    file = tmp_path / "t"
    file.write_bytes(content)
    with pytest.raises(Failure, match="does not contain a valid token") as refused:
        find(connection_options(tmp_path, "http://127.0.0.1:1", file))
    assert refused.value.exit_code == 2


def test_a_token_file_from_windows_is_accepted_if_its_encoding_is_known(tmp_path: Path) -> None:
    file = tmp_path / "t"
    file.write_bytes(b"\xef\xbb\xbfsecret\r\n")
    assert find(connection_options(tmp_path, "http://127.0.0.1:1", file)).token == "secret"
    file.write_bytes("secret".encode("utf-16-le"))
    with pytest.raises(Failure, match="NUL bytes in line 1; save it as UTF-8"):
        find(connection_options(tmp_path, "http://127.0.0.1:1", file))


def test_a_missing_token_file_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(Failure, match="cannot read the token"):
        find(connection_options(tmp_path, "http://127.0.0.1:1", tmp_path / "none"))


def test_the_cli_proceeds_without_a_token_if_it_finds_none(tmp_path: Path) -> None:
    """The agent may have authentication disabled, so a missing token is not yet an error. The CLI remembers why it
    found none, to explain a later refusal."""
    found = find(connection_options(tmp_path, "http://127.0.0.1:1"))
    assert found.token == ""
    assert str(tmp_path / "local.token") in found.why_no_token


@pytest.mark.parametrize("uid", [0, 1000])
def test_the_missing_token_error_suggests_sudo_except_to_root(monkeypatch: pytest.MonkeyPatch, uid: int) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert ("sudo" in str(no_token(ApiAccess(URL_DEFAULT, "")))) == (uid != 0)


def test_the_cli_does_not_connect_to_an_agent_address_that_this_machine_does_not_have_yet(tmp_path: Path) -> None:
    """The agent is still waiting for its configured IP address, which another machine may have at present. The CLI
    therefore fails instead of connecting to that address."""

    def waiting_at(url: str) -> None:
        write_agent_files(tmp_path, url)
        record = json.loads((tmp_path / "agent.json").read_text())
        (tmp_path / "agent.json").write_text(json.dumps(record | {"config": {"absent": {"http": "waiting"}}}))

    waiting_at("http://[2001:db8::1]:8080")
    for options in (
        connection_options(tmp_path),
        connection_options(tmp_path, MESHCRON_TOKEN="x"),
        connection_options(tmp_path, "[2001:db8::1]:8080"),
    ):
        with pytest.raises(Failure) as raised:
            find(options)
        assert (str(raised.value), raised.value.exit_code) == ("the agent runs, but its API is waiting", 4)
    assert find(connection_options(tmp_path, "http://other:8080")).token == ""
    # If this machine has the address by now, agent.json is outdated and the CLI connects.
    waiting_at("http://127.0.0.2:8080")
    assert find(connection_options(tmp_path)).token == "local-secret"
