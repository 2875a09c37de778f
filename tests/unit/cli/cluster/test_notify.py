"""The commands `notify add`, `notify ls`, `notify test` and `notify rm`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.unit.cli.conftest import Reply, refused


def receiver(name: str, **more: Any) -> dict[str, Any]:
    """Return a receiver as the API represents it."""
    shown = {"name": name, "kind": "mail", "to": "ops@example.org", "on": ["failure"], "every_job": True, "digest": ""}
    return {**shown, "last": None, "given_up": 0, **more}


def test_notify_add_needs_only_a_name_and_an_address(cli: Any, agent: Any) -> None:
    """The agent supplies the defaults of the other fields, and the CLI suggests sending a test notification."""
    agent.will_respond(
        "POST", "/v1/notify", Reply(201, receiver("ops", on=["machine_down", "machine_up", "no_quorum"]))
    )
    result = cli("notify", "add", "ops", "ops@example.org")
    assert (result.exit_code, result.stdout) == (
        0,
        'Added receiver "ops". Events: machine_down, machine_up, no_quorum.\n',
    )
    assert result.stderr == "Try: meshcron notify test ops\n"
    assert agent.requests[-1].body == {
        "name": "ops",
        "to": "ops@example.org",
        "every_job": True,
        "machine_alerts": True,
    }


def test_notify_add_reads_the_password_and_template_from_files(cli: Any, agent: Any, tmp_path: Path) -> None:
    """Every local user can read a process's arguments, so secrets come from files. A trailing newline is not part of
    the password."""
    password, template = tmp_path / "password", tmp_path / "template"
    password.write_bytes(b"\xef\xbb\xbfsecret\r\n")
    template.write_text('{"content": "{text}"}')
    agent.will_respond("GET", "/v1/notify", Reply(200, [receiver("chat", digest="06:00", timezone="")]))
    agent.will_respond("PUT", "/v1/notify/chat", Reply(200, receiver("chat", on=[], digest="07:00")))
    result = cli(
        *("notify", "add", "chat", "https://example.org/x", "--replace", "--only-named", "--digest", "07:00"),
        *("--on", "failure", "--on", "long", "--password-file", str(password), "--template", str(template)),
    )
    assert result.stdout == 'Saved receiver "chat". Events: daily summary only.\n'
    assert agent.requests[-1].body == {
        "name": "chat",
        "to": "https://example.org/x",
        "every_job": False,
        "on": ["failure", "long"],
        "digest": "07:00",
        "password": "secret",
        "template": '{"content": "{text}"}',
    }
    missing = cli("notify", "add", "chat", "https://example.org/x", "--template", str(tmp_path / "none"))
    assert (missing.exit_code, "(No such file or directory); check" in missing.stderr) == (2, True)


def test_notify_ls_shows_failed_deliveries_with_their_reason(cli: Any, agent: Any) -> None:
    failed = {"at": "2030-01-01T00:00:00Z", "status": "failed", "error": "no mail server is listening at localhost:25"}
    agent.will_respond(
        "GET", "/v1/notify", Reply(200, [receiver("ops", last=failed), receiver("own", to="", every_job=False)])
    )
    lines = cli("notify", "ls", "--utc").stdout.splitlines()
    assert lines[0].split() == ["NAME", "KIND", "TO", "TOLD", "OF", "STATE", "LAST"]
    assert "failed: no mail server is listening at localhost:25  2030-01-01 00:00:00" in lines[1]
    assert "the owner of each job  failure (only of jobs that name it)  -" in lines[2]
    agent.will_respond("GET", "/v1/notify", Reply(200, []))
    assert "meshcron notify add me me@example.org" in cli("notify", "ls").stderr


@pytest.mark.parametrize("last", [{"at": "2030-01-01T00:00:00Z", "status": "ok", "error": ""}, None])
def test_notify_ls_shows_that_notifications_were_lost(cli: Any, agent: Any, last: object) -> None:
    agent.will_respond("GET", "/v1/notify", Reply(200, [receiver("ops", last=last, given_up=7)]))
    assert "incomplete: 7 not delivered" in cli("notify", "ls").stdout


def test_notify_test_shows_the_result_of_each_agent(cli: Any, agent: Any) -> None:
    """The command fails if any agent cannot deliver the test notification."""
    good = {"agent": "one", "status": "ok", "error": "", "ms": 84}
    bad = {"agent": "two", "status": "failed", "error": "it is down", "ms": 3}
    agent.will_respond("POST", "/v1/notify/ops/test", Reply(200, {"status": "failed", "agents": [good, bad]}))
    result = cli("notify", "test", "ops", "--to", "me@example.org")
    assert (result.exit_code, result.stdout) == (1, "one: ok, in 84 ms\ntwo: failed: it is down\n")
    assert agent.requests[-1].body == {"to": "me@example.org"}
    agent.will_respond("POST", "/v1/notify/ops/test", refused(404, "not_found", "no receiver named 'ops'"))
    result = cli("notify", "test", "ops")
    assert (result.exit_code, result.stderr) == (3, 'meshcron: no receiver named "ops". Try: meshcron notify ls\n')


def test_notify_rm_removes_existing_receivers_and_reports_missing_ones(cli: Any, agent: Any) -> None:
    """If a receiver does not exist, the command names it and exits with code 3."""
    agent.will_respond("DELETE", "/v1/notify/x", refused(404, "not_found", "no receiver named 'x'"))
    agent.will_respond("DELETE", "/v1/notify/ops", Reply(200, receiver("ops")))
    result = cli("notify", "rm", "x", "ops")
    assert (result.exit_code, result.stdout) == (3, 'Removed receiver "ops".\n')
    assert result.stderr == 'meshcron: no receiver named "x". Try: meshcron notify ls\n'
    agent.will_respond("DELETE", "/v1/notify/ops", Reply(200, receiver("ops")))
    assert json.loads(cli("notify", "rm", "ops", "--json").stdout) == [receiver("ops")]


def test_the_warnings_of_a_receiver_are_printed(cli: Any, agent: Any) -> None:
    """Both `notify add` and `notify ls` print a receiver's warnings on stderr."""
    phone = receiver("phone", warnings=["Apprise is not installed"])
    agent.will_respond("POST", "/v1/notify", Reply(201, phone))
    agent.will_respond("GET", "/v1/notify", Reply(200, [phone]))
    for arguments in (("add", "phone", "ntfys://topic"), ("ls",)):
        result = cli("notify", *arguments)
        assert (result.exit_code, "warning: phone: Apprise is not installed\n" in result.stderr) == (0, True)


def test_notify_add_sends_the_format_and_headers(cli: Any, agent: Any, tmp_path: Path) -> None:
    """Headers have curl's syntax. Reading them from a file keeps a token out of the process list."""
    (tmp_path / "headers").write_text("Authorization: Bearer a:b\r\n\r\n")
    agent.will_respond("POST", "/v1/notify", Reply(201, receiver("phone")))
    add = ("notify", "add", "phone", "https://example.org/x")
    cli(*add, "--format", "ntfy", "--header", "Priority:high", "--header", f"@{tmp_path / 'headers'}")
    body = agent.requests[-1].body
    assert (body["format"], body["headers"]) == ("ntfy", {"Priority": "high", "Authorization": "Bearer a:b"})
    wrong = cli(*add, "--header", "Bearer secret")
    assert (wrong.exit_code, "NAME: VALUE" in wrong.stderr, "secret" in wrong.stderr) == (2, True, False)


def test_notify_add_sends_the_content_of_the_ca_file_instead_of_its_path(cli: Any, agent: Any, tmp_path: Path) -> None:
    """Any agent may deliver a notification, but the file exists only on this machine."""
    (tmp_path / "ca.pem").write_text("certificate")
    agent.will_respond("POST", "/v1/notify", Reply(201, receiver("ops")))
    cli("notify", "add", "ops", "root", "--ca-file", str(tmp_path / "ca.pem"))
    assert agent.requests[-1].body["ca"] == "certificate"


@pytest.mark.parametrize(
    ("here", "options", "sent", "time"),
    [
        ("Etc/UTC", (), None, "07:00 UTC."),
        ("Asia/Tokyo", (), "Asia/Tokyo", "07:00 Asia/Tokyo."),
        ("Asia/Tokyo", ("--tz", "UTC"), "UTC", "07:00 UTC."),
        ("Asia/Tokyo", ("--tz", "local"), "Asia/Tokyo", "07:00 Asia/Tokyo."),
    ],
)
def test_notify_add_names_the_time_zone_of_the_daily_summary(
    cli: Any, agent: Any, here: str, options: tuple[str, ...], sent: str | None, time: str
) -> None:
    agent.will_respond("GET", "/v1/notify", Reply(200, []))
    agent.will_respond("POST", "/v1/notify", Reply(201, receiver("ops", digest="07:00", timezone=sent or "")))
    result = cli("notify", "add", "ops", "ops@example.org", "--digest", "07:00", *options, env={"TZ": here})
    assert f"The daily summary is sent at {time}" in result.stderr.splitlines()
    assert agent.requests[-1].body.get("timezone") == sent


@pytest.mark.parametrize(
    ("stored", "sent"),
    [
        (receiver("ops", digest="06:00", timezone=""), None),
        (receiver("ops", digest="06:00", timezone="Europe/Berlin"), "Europe/Berlin"),
        (receiver("ops", timezone=""), "Asia/Tokyo"),
        (receiver("other", digest="06:00", timezone=""), "Asia/Tokyo"),
    ],
)
@pytest.mark.parametrize("options", [(), ("--replace",)], ids=["repeated", "replaced"])
def test_a_stored_summary_keeps_its_time_zone_and_a_new_one_gets_the_local_zone(
    cli: Any, agent: Any, stored: dict[str, Any], sent: str | None, options: tuple[str, ...]
) -> None:
    """Without --replace, the agent accepts an existing name only with the same settings."""
    agent.will_respond("GET", "/v1/notify", Reply(200, [stored]))
    agent.will_respond("POST", "/v1/notify", Reply(201, receiver("ops", digest="07:00")))
    agent.will_respond("PUT", "/v1/notify/ops", Reply(200, receiver("ops", digest="07:00")))
    result = cli("notify", "add", "ops", "root", "--digest", "07:00", *options, env={"TZ": "Asia/Tokyo"})
    assert (result.exit_code, agent.requests[-1].body.get("timezone")) == (0, sent)
