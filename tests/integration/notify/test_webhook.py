"""Webhooks and pings to a real web server on loopback."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import Receiver
from tests.integration.notify.loopback import Hook
from tests.integration.notify.messages import FAILED, attempt, send
from tests.ports import free_port


def to(url: str, **more: str) -> Receiver:
    return Receiver(kind="webhook", to=url, **more)


def test_a_webhook_gets_the_message_as_json() -> None:
    """As text for people, and in parts for programs."""
    with Hook() as hook:
        assert send(to(f"{hook.url}/in?room=1")) == ""
    [got] = hook.requests
    assert (got.method, got.path, got.headers["content-type"]) == ("POST", "/in?room=1", "application/json")
    assert (got.headers["webhook-id"], got.headers["webhook-timestamp"]) == ("m1", "1893456000")
    assert "webhook-signature" not in got.headers
    body = json.loads(got.body)
    assert body.pop("text").startswith("backup failed on db1.\n")
    assert body == {
        "id": "m1",
        "receiver": "ops",
        "title": "backup failed on db1",
        "notices": [
            {
                "occasion": "failure",
                "job": "backup",
                "at": "2030-01-01T00:00:00Z",
                "agent": "db1",
                "status": "failed",
                "reason": "",
                "exit_code": 2,
                "started_at": "2030-01-01T00:00:00Z",
                "finished_at": "2030-01-01T00:01:20Z",
                "last_success": "2029-12-31T00:00:00Z",
                "output": FAILED.output_tail,
                "count": 1,
                "run_id": "r1",
                "execution_id": "x1",
                "url": "http://one.lan:8080/ui/runs/r1?of=x1",
            }
        ],
    }


@pytest.mark.parametrize("key", ["a key of my own", "whsec_" + base64.b64encode(b"of a library").decode()])
def test_a_key_signs_the_body(key: str) -> None:
    """The receiver can tell a message of ours from any other, and an old one from a new one."""
    secret = b"of a library" if key.startswith("whsec_") else key.encode()
    with Hook() as hook:
        assert send(to(hook.url, password=key)) == ""
    [got] = hook.requests
    mac = hmac.new(secret, b"m1.1893456000." + got.body, hashlib.sha256).digest()
    assert got.headers["webhook-signature"] == f"v1,{base64.b64encode(mac).decode()}"


def test_a_template_makes_the_body() -> None:
    """What a job wrote is put into texts, and cannot change the JSON around it."""
    template = '{"content": "{title}\\n{output}", "tags": ["{occasion}", "{job}"], "priority": 4}'
    with Hook() as hook:
        assert send(to(hook.url, template=template)) == ""
    content = f"backup failed on db1\n{FAILED.output_tail}"
    assert json.loads(hook.requests[0].body) == {"content": content, "tags": ["failure", "backup"], "priority": 4}


def test_a_ping_says_whether_it_is_good() -> None:
    """A failure goes to `/fail`, with the text; parameters stay behind the path."""
    with Hook() as hook:
        check = Receiver(kind="ping", to=f"{hook.url}/uuid?create=1")
        assert send(check) == ""
        assert send(check, notices=(replace(FAILED, event="success"),)) == ""
    assert [got.path for got in hook.requests] == ["/uuid/fail?create=1", "/uuid?create=1"]
    assert hook.requests[0].body.decode().startswith("backup failed on db1.\nReason: exit code 2\n")


def test_45_a_webhook_does_not_lead_to_the_machine_itself() -> None:
    """However its address is written, and also after a redirect. The configuration can allow it."""
    with Hook() as hook:
        port = hook.url.rpartition(":")[2]
        for host in ("127.0.0.1", "localhost", "127.1", "2130706433", "[::ffff:127.0.0.1]", "0.0.0.0", "[::1]"):
            said = send(to(f"http://{host}:{port}/"), listed=())
            assert said.endswith("is a loopback or link-local address; allow it with notify_local"), said
        assert hook.requests == []
        hook.answer = lambda request: (307, {"Location": f"http://127.0.0.2:{port}/secret"}, b"")
        said = send(to(hook.url), listed=("127.0.0.1",))
        assert said.startswith(f"127.0.0.2:{port}: 127.0.0.2 is a loopback")
        assert len(hook.requests) == 1


def test_three_redirects_are_followed() -> None:
    """With the same body; a fourth one is an error."""
    with Hook() as hook:

        def answer(request: object) -> tuple[int, dict[str, str], bytes]:
            done = len(hook.requests)
            return (200, {}, b"") if done == last else (308, {"Location": f"/{done}"}, b"")

        hook.answer, last = answer, 4
        assert send(to(hook.url)) == ""
        assert [(got.method, got.path) for got in hook.requests] == [("POST", f"/{at or ''}") for at in range(4)]
        assert len({got.body for got in hook.requests}) == 1
        hook.requests.clear()
        last = 5
        assert send(to(hook.url)) == f"{hook.url.removeprefix('http://')} redirects more than 3 times"
        assert len(hook.requests) == 4


def test_each_failure_names_its_cause_and_no_secret() -> None:
    """The path of a webhook often is its password."""
    port = free_port()
    assert send(to(f"http://127.0.0.1:{port}/secret")) == f"127.0.0.1:{port} refuses connections"
    with Hook(lambda request: (400, {}, b'{"message":\n "no such room"}')) as hook:
        place = hook.url.removeprefix("http://")
        assert send(to(f"http://me:secret@{place}/secret")) == (
            f'{place} returned 400 Bad Request: {{"message": "no such room"}}'
        )
        assert hook.requests[0].headers["authorization"] == f"Basic {base64.b64encode(b'me:secret').decode()}"
        assert send(to(f"https://{place}/")).startswith(f"{place} does not speak TLS")


def test_a_long_answer_is_not_read() -> None:
    """What counts is the status."""
    with Hook(lambda request: (200, {}, b"x" * 2 * 1024 * 1024)) as hook:
        assert send(to(hook.url)) == ""


@pytest.mark.parametrize("status", [301, 302, 303])
def test_a_sign_in_page_is_no_delivery(status: int) -> None:
    """The message is not repeated either: the server may have processed it before the redirect."""
    with Hook(lambda got: (status, {"Location": "/login"}, b"") if got.path == "/in" else (200, {}, b"")) as hook:
        result = attempt(to(f"{hook.url}/in"))
    assert f"returned {status} with a redirect to another page" in result.error
    assert (result.is_final, len(hook.requests)) == (True, 1)


def test_a_webhook_that_has_moved_keeps_its_body() -> None:
    """As from http to https: the path stays the same."""
    with Hook() as new, Hook(lambda got: (301, {"Location": f"{new.url}/in/"}, b"")) as old:
        assert send(to(f"{old.url}/in")) == ""
    assert [(got.method, got.body) for got in new.requests] == [("POST", old.requests[0].body)]


@pytest.mark.parametrize(
    ("status", "value", "seconds"),
    [
        (429, "120", 120),
        (429, "1.5", 1.5),
        (503, "Tue, 01 Jan 2030 00:05:00 GMT", 300),
        (429, "9" * 400, 86_400),
        (429, "-1", 0),
        (429, "soon", 0),
    ],
    ids=lambda value: str(value)[:8],
)
def test_retry_after_is_reported(status: int, value: str, seconds: float) -> None:
    """In seconds or as a date, and at most a day."""
    with Hook(lambda got: (status, {"Retry-After": value}, b"")) as hook:
        result = attempt(to(hook.url))
    assert (result.is_final, result.retry_after_us) == (False, seconds * SECOND_US)
