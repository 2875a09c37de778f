"""The commands `token list`, `token add`, `token rm` and `token netrc`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshcron.cli.cluster import tokens
from meshcron.domain.constants import ROLES


def test_token_add_prints_only_the_secret_on_stdout(cli: Any, agent: Any) -> None:
    """stdout contains only the secret, so that `TOKEN=$(meshcron token add ci)` works."""
    result = cli("token", "add", "ci", "--role", "editor", "--expires", "90d")
    assert (result.exit_code, result.stdout) == (0, "the-secret\n")
    assert "not shown again" in result.stderr
    assert agent.requests[-1].body == {"name": "ci", "role": "editor", "expires_in": "90d"}


def test_token_add_fails_if_the_response_has_no_secret(cli: Any, agent: Any) -> None:
    """The response to a retried request lacks the secret. The error tells the user to remove the unusable token."""
    made = {"id": "t1", "name": "ci", "role": "viewer"}
    agent.will_respond("POST", "/v1/tokens", type("Reply", (), {"status": 201, "value": made, "headers": {}})())
    result = cli("token", "add", "ci")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "meshcron token rm ci" in result.stderr


def test_the_default_role_of_a_token_is_viewer(cli: Any, agent: Any) -> None:
    cli("token", "add", "ci")
    assert agent.requests[-1].body == {"name": "ci", "role": "viewer"}


def test_token_add_passes_an_empty_expires_option_on_to_the_agent(cli: Any, agent: Any) -> None:
    """`token add --expires "$VAR"` has an empty value if the variable is unset. The command sends that value, so that
    the agent can refuse it. Dropping the option would create a token that never expires."""
    cli("token", "add", "ci", "--expires", "")
    assert agent.requests[-1].body == {"name": "ci", "role": "viewer", "expires_in": ""}


def test_tokens_are_listed_and_removed_by_name_or_id(cli: Any, agent: Any) -> None:
    cli("token", "add", "ci", "--role", "admin")
    listed = cli("token", "list", "--utc").stdout.splitlines()
    assert listed[0].split() == ["NAME", "ROLE", "MADE", "EXPIRES", "ID"]
    assert listed[1].split()[:2] == ["ci", "admin"]
    assert cli("token", "rm", "ci").stdout == 'Removed token "ci" (admin).\n'
    assert json.loads(cli("token", "list", "--json").stdout) == []
    cli("token", "add", "ci")
    assert cli("token", "rm", "t1").exit_code == 0


def test_token_rm_removes_existing_tokens_and_reports_missing_ones(cli: Any, agent: Any) -> None:
    """If some tokens do not exist, the command names them and exits with code 3."""
    cli("token", "add", "ci")
    result = cli("token", "rm", "x", "ci", "y")
    assert (result.exit_code, result.stdout) == (3, 'Removed token "ci" (viewer).\n')
    assert result.stderr == 'meshcron: no token "x", "y"; "meshcron token list" lists them\n'
    assert not agent.tokens


def test_removing_an_unknown_token_exits_with_code_3(cli: Any) -> None:
    """The error names the command that lists the tokens."""
    result = cli("token", "rm", "nobody")
    assert result.exit_code == 3
    assert result.stderr == 'meshcron: no token "nobody"; "meshcron token list" lists them\n'


@pytest.mark.parametrize(
    ("url", "host"), [("http://127.0.0.1:8080", "127.0.0.1"), ("https://node.example", "node.example")]
)
def test_token_netrc_prints_a_line_with_the_host_and_token(cli: Any, url: str, host: str) -> None:
    """The line is for `curl --netrc-file`, so it has the host without the port."""
    result = cli("token", "netrc", "--url", url, env={"MESHCRON_TOKEN": "s3cret"})
    assert result.stdout == f"machine {host} login meshcron password s3cret\n"


def test_token_netrc_prints_its_fields_as_json(cli: Any) -> None:
    result = cli("token", "netrc", "--json", "--url", "http://127.0.0.1:8080", env={"MESHCRON_TOKEN": "s3cret"})
    assert json.loads(result.stdout) == {
        "machine": "127.0.0.1",
        "login": "meshcron",
        "password": "s3cret",
        "machines": ["127.0.0.1"],
    }


def test_the_cli_roles_match_the_domain_roles() -> None:
    """The CLI has its own copy of the roles so that it starts fast, and the copy must stay in sync."""
    assert tokens.ROLES == ROLES


def test_token_rm_finds_a_device_by_name_without_its_id_suffix_unless_it_is_ambiguous(cli: Any, agent: Any) -> None:
    """The token of a signed-in device has a name such as `My phone #4dfc7e`. `token rm "My phone"` removes it."""
    cli("token", "add", "ci")
    [ci] = json.loads(cli("token", "list", "--json").stdout)
    names = {"d1": "My phone #4dfc7e", "d2": "iPad #aaaaaa", "d3": "iPad #bbbbbb"}
    agent.tokens += [ci | {"id": id_, "name": name, "device": True} for id_, name in names.items()]
    assert cli("token", "rm", "My phone").stdout == 'Removed token "My phone #4dfc7e" (device: viewer).\n'
    assert cli("token", "rm", "iPad").exit_code == 2
    assert [one["id"] for one in agent.tokens] == ["t1", "d2", "d3"]
