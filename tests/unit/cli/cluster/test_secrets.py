"""The commands `secret set`, `secret ls`, `secret rm` and `key rotate --file`."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import pytest

from meshcron.net.keys import ClusterKey
from meshcron.vault import LABEL
from tests.unit.cli.conftest import Reply, refused

STORED = {"name": "PASSWORD", "changed_at": "2026-01-31T12:00:00Z", "changed_by": "me", "jobs": ["backup"]}
PATH = "/v1/secrets/PASSWORD"


@pytest.fixture(autouse=True)
def _stored(agent: Any) -> None:
    agent.will_respond("GET", "/v1/secrets", Reply(200, [STORED]))


@pytest.mark.parametrize(
    ("typed", "value"),
    [
        (b"hunter2\n", "hunter2"),
        (b"hunter2", "hunter2"),
        (b"\xef\xbb\xbfhunter2\r\n", "hunter2"),
        (b"-----BEGIN\nabc\n", "-----BEGIN\nabc\n"),
    ],
)
def test_secret_set_reads_the_value_from_standard_input(cli: Any, agent: Any, typed: bytes, value: str) -> None:
    """The trailing newline of a single line, as `echo` adds it, is removed. A value with several lines is sent
    unchanged."""
    agent.will_respond("PUT", PATH, Reply(201, STORED))
    result = cli("secret", "set", "PASSWORD", input=typed)
    assert result.exit_code == 0, result.output
    assert agent.requests[-1].body == {"value": value}
    assert "hunter2" not in result.output


def test_secret_set_refuses_an_argument_or_binary_input_as_the_value(cli: Any, agent: Any) -> None:
    """`ps` would show an argument to every local user."""
    assert cli("secret", "set", "PASSWORD", "hunter2").exit_code == 2
    assert cli("secret", "set", "PASSWORD", input=b"\xff\x00\xff").exit_code == 2
    assert not agent.requests


def test_secret_ls_names_the_jobs_and_rm_fails_for_a_secret_in_use(cli: Any, agent: Any) -> None:
    agent.will_respond("GET", "/v1/secrets", Reply(200, [STORED]))
    columns = cli("secret", "ls").stdout.splitlines()[1].split()
    assert (columns[0], columns[-1]) == ("PASSWORD", "backup")
    agent.will_respond("DELETE", PATH, refused(409, "conflict", "in use by backup"), Reply(200, STORED))
    assert [cli("secret", "rm", "PASSWORD").exit_code for _ in range(2)] == [2, 0]


def test_add_attaches_a_secret_as_a_variable_or_a_file(cli: Any, agent: Any) -> None:
    result = cli("add", "a", "@daily", "--all", "--secret", "PASSWORD", "--secret", "TLS:file", "--", "true")
    assert result.exit_code == 0, result.output
    assert agent.jobs["a"]["secrets"] == {"PASSWORD": "variable", "TLS": "file"}
    assert cli("add", "b", "@daily", "--all", "--secret", "PASSWORD:disk", "--", "true").exit_code == 2


def test_key_rotate_sends_a_derived_key_instead_of_the_cluster_key(cli: Any, agent: Any, tmp_path: Path) -> None:
    key = ClusterKey(bytes(number * number % 251 for number in range(32)))
    file = tmp_path / "new.key"
    file.write_text(key.text)
    agent.will_respond("POST", "/v1/secrets-key", Reply(200, {"keys": 1, "others": 1}))
    result = cli("key", "rotate", "--file", str(file))
    assert agent.requests[0].body == {"key": base64.b64encode(key.derive(LABEL)).decode()}
    assert key.fingerprint in result.stdout
    assert "set them again" in result.stderr


def test_a_secret_given_as_an_argument_is_not_echoed_in_the_error(cli, agent):
    result = cli("secret", "set", "TOKEN", "sesame")
    assert (result.exit_code, "sesame" in result.stderr, agent.requests) == (2, False, [])


@pytest.mark.parametrize(("value", "cause"), [("hunter2\u200b", "U+200B"), ("hunter2\t", "white space")])
def test_an_invisible_character_in_a_secret_is_kept_with_a_warning(
    cli: Any, agent: Any, value: str, cause: str
) -> None:
    agent.will_respond("PUT", PATH, Reply(201, STORED))
    result = cli("secret", "set", "PASSWORD", input=f"{value}\n".encode())
    assert (result.exit_code, agent.requests[-1].body, cause in result.stderr) == (0, {"value": value}, True)
    assert "hunter2" not in result.output


@pytest.mark.parametrize("typed", ["hunter2\n\n", "hunter2\r\n\r\n", "\nhunter2\n", "hunter2\n \n"])
def test_an_empty_line_around_a_secret_is_kept_with_a_warning(cli: Any, agent: Any, typed: str) -> None:
    agent.will_respond("PUT", PATH, Reply(201, STORED))
    result = cli("secret", "set", "PASSWORD", input=typed.encode())
    assert agent.requests[-1].body == {"value": typed}
    assert "with an empty line, which is kept as part of it. If that is a mistake, set the secret" in result.stderr


@pytest.mark.parametrize(
    ("name", "message", "is_similar"),
    [
        ("PASSWORD", 'Updated secret "PASSWORD". Used by: backup', False),
        ("PASWORD", 'Created secret "PASWORD". To use it: meshcron set JOB --secret PASWORD', True),
        ("password", 'Created secret "password". To use it: meshcron set JOB --secret password', True),
        ("TLS_KEY", 'Created secret "TLS_KEY". To use it: meshcron set JOB --secret TLS_KEY', False),
    ],
)
def test_secret_set_with_a_mistyped_name_creates_it_and_points_to_the_similar_secret(
    cli: Any, agent: Any, name: str, message: str, is_similar: bool
) -> None:
    agent.will_respond("PUT", f"/v1/secrets/{name}", Reply(201, STORED))
    result = cli("secret", "set", name, input=b"hunter2\n")
    remedy = f"meshcron secret rm {name}; meshcron secret set PASSWORD"
    note = f'The similar secret "PASSWORD" is unchanged. If you meant that one: {remedy}\n'
    assert (result.stdout, result.stderr) == (f"{message}\n", note if is_similar else "")


def test_a_secret_of_several_lines_keeps_crlf_with_a_warning(cli: Any, agent: Any) -> None:
    agent.will_respond("PUT", PATH, Reply(201, STORED))
    result = cli("secret", "set", "PASSWORD", input="a\r\nb\r\n".encode("utf-16"))
    assert agent.requests[-1].body == {"value": "a\r\nb\r\n"}
    assert "has Windows line endings, which are kept" in result.stderr
