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
from tests.integration.notify.loopback import Hook, certified
from tests.integration.notify.messages import FAILED, attempt, send
from tests.ports import free_port


def to(url: str, **more: str) -> Receiver:
    return Receiver(kind="webhook", to=url, **more)


def test_a_webhook_gets_the_message_as_json() -> None:
    """The JSON body has a readable text for people, and structured fields for programs."""
    with Hook() as hook:
        assert send(to(f"{hook.url}/in?room=1")) == ""
    [received] = hook.requests
    assert (received.method, received.path, received.headers["content-type"]) == (
        "POST",
        "/in?room=1",
        "application/json",
    )
    assert (received.headers["webhook-id"], received.headers["webhook-timestamp"]) == ("m1", "1893456000")
    assert "webhook-signature" not in received.headers
    body = json.loads(received.body)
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
def test_a_webhook_with_a_key_is_signed_with_hmac(key: str) -> None:
    """The signature covers the ID, the timestamp and the body, so the receiver can detect forged and
    replayed messages."""
    secret = b"of a library" if key.startswith("whsec_") else key.encode()
    with Hook() as hook:
        assert send(to(hook.url, password=key)) == ""
    [received] = hook.requests
    mac = hmac.new(secret, b"m1.1893456000." + received.body, hashlib.sha256).digest()
    assert received.headers["webhook-signature"] == f"v1,{base64.b64encode(mac).decode()}"


def test_a_webhook_template_defines_the_request_body() -> None:
    """Job output is escaped when it is inserted into the template's strings, so it cannot change the JSON structure."""
    template = '{"content": "{title}\\n{output}", "tags": ["{occasion}", "{job}"], "priority": 4}'
    with Hook() as hook:
        assert send(to(hook.url, template=template)) == ""
    content = f"backup failed on db1\n{FAILED.output_tail}"
    assert json.loads(hook.requests[0].body) == {"content": content, "tags": ["failure", "backup"], "priority": 4}


def test_a_failure_is_posted_to_the_fail_url_of_a_health_check() -> None:
    """The receiver is a health check service, which has the kind `ping`. A failure is posted to its URL with `/fail`
    appended, and a success to the plain URL."""
    with Hook() as hook:
        check = Receiver(kind="ping", to=f"{hook.url}/uuid?create=1")
        assert send(check) == ""
        assert send(check, notices=(replace(FAILED, event="success"),)) == ""
    # Both requests keep the query string.
    assert [received.path for received in hook.requests] == ["/uuid/fail?create=1", "/uuid?create=1"]
    assert hook.requests[0].body.decode().startswith("backup failed on db1.\nReason: exit code 2\n")


def test_45_a_webhook_to_a_loopback_address_is_refused() -> None:
    """A loopback address is refused in any notation, and also as the target of a redirect, unless `notify_local` allows
    it."""
    with Hook() as hook:
        port = hook.url.rpartition(":")[2]
        for host in ("127.0.0.1", "localhost", "127.1", "2130706433", "[::ffff:127.0.0.1]", "0.0.0.0", "[::1]"):
            error = send(to(f"http://{host}:{port}/"), listed=())
            assert error.endswith("is a loopback or link-local address; allow it with notify_local"), error
        assert hook.requests == []
        hook.answer = lambda request: (307, {"Location": f"http://127.0.0.2:{port}/secret"}, b"")
        error = send(to(hook.url), listed=("127.0.0.1",))
        assert error.startswith(f"127.0.0.2:{port}: 127.0.0.2 is a loopback")
        assert len(hook.requests) == 1


def test_a_webhook_follows_up_to_three_redirects() -> None:
    """Each redirected request has the same body. A fourth redirect is an error."""
    with Hook() as hook:

        def respond(request: object) -> tuple[int, dict[str, str], bytes]:
            done = len(hook.requests)
            return (200, {}, b"") if done == last else (308, {"Location": f"/{done}"}, b"")

        hook.answer, last = respond, 4
        assert send(to(hook.url)) == ""
        assert [(received.method, received.path) for received in hook.requests] == [
            ("POST", f"/{at or ''}") for at in range(4)
        ]
        assert len({received.body for received in hook.requests}) == 1
        hook.requests.clear()
        last = 5
        assert send(to(hook.url)) == f"{hook.url.removeprefix('http://')} redirects more than 3 times"
        assert len(hook.requests) == 4


def test_a_webhook_does_not_follow_a_redirect_from_https_to_http(tmp_path) -> None:
    tls, certificate = certified(tmp_path)
    with Hook() as plain, Hook(lambda received: (308, {"Location": plain.url}, b""), tls=tls) as hook:
        error = send(to(hook.url, ca=certificate.read_text()))
    assert error.endswith("redirects to http, which would send the message unencrypted")
    assert plain.requests == []


def test_webhook_errors_name_their_cause_without_revealing_secrets() -> None:
    """An error names the host and port, but not the credentials or the URL path, which often acts as a password."""
    port = free_port()
    assert send(to(f"http://127.0.0.1:{port}/secret")) == f"127.0.0.1:{port} refuses connections"
    with Hook(lambda request: (400, {}, b'{"message":\n "no such room"}')) as hook:
        address = hook.url.removeprefix("http://")
        assert send(to(f"http://me:secret@{address}/secret")) == (
            f'{address} returned 400 Bad Request: {{"message": "no such room"}}'
        )
        assert hook.requests[0].headers["authorization"] == f"Basic {base64.b64encode(b'me:secret').decode()}"
        assert send(to(f"https://{address}/")).startswith(f"{address} does not speak TLS")


def test_a_webhook_succeeds_despite_a_large_response_body() -> None:
    """Status 200 counts as delivered, even with a response body of 2 MiB."""
    with Hook(lambda request: (200, {}, b"x" * 2 * 1024 * 1024)) as hook:
        assert send(to(hook.url)) == ""


@pytest.mark.parametrize("status", [301, 302, 303])
def test_a_redirect_to_a_sign_in_page_is_a_permanent_delivery_error(status: int) -> None:
    """A redirect to another page does not count as delivered. The message is not resent, because the server may have
    processed it before the redirect."""
    with Hook(
        lambda received: (status, {"Location": "/login"}, b"") if received.path == "/in" else (200, {}, b"")
    ) as hook:
        result = attempt(to(f"{hook.url}/in"))
    assert f"returned {status} with a redirect to another page" in result.error
    assert (result.is_final, len(hook.requests)) == (True, 1)


def test_a_webhook_request_keeps_its_body_after_a_permanent_redirect() -> None:
    """After a 301 redirect to the same path, such as from http to https, the POST is repeated with the same body."""
    with Hook() as new, Hook(lambda received: (301, {"Location": f"{new.url}/in/"}, b"")) as old:
        assert send(to(f"{old.url}/in")) == ""
    assert [(received.method, received.body) for received in new.requests] == [("POST", old.requests[0].body)]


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
def test_the_retry_after_header_of_a_webhook_sets_the_retry_delay(status: int, value: str, seconds: float) -> None:
    """Retry-After may be in seconds or a date. The delay is capped at one day, and an invalid value is ignored."""
    with Hook(lambda received: (status, {"Retry-After": value}, b"")) as hook:
        result = attempt(to(hook.url))
    assert (result.is_final, result.retry_after_us) == (False, seconds * SECOND_US)
