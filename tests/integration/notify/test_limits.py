"""Receivers that limit the size of a message, or refuse it permanently."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Literal

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US
from meshcron.domain.notices import Notice, Receiver
from tests.integration.notify import services
from tests.integration.notify.loopback import Hook, Mailbox, Request
from tests.integration.notify.messages import FAILED, attempt, send

LONG = replace(FAILED, output_tail="".join(f"row {n} was copied\n" for n in range(230)) + "disk full\n")
WIDE = replace(FAILED, output_tail="ü€" * 900 + "disk full\n")
MESSAGES = {
    "4 KB of output": (LONG,),
    "one long line": (WIDE,),
    "five jobs": tuple(replace(WIDE, job=f"backup{n}") for n in range(5)),
}
TITLE = "backup failed on db1"


@pytest.mark.parametrize("notices", MESSAGES.values(), ids=list(MESSAGES))
@pytest.mark.parametrize(
    ("service", "path", "template"),
    [
        (services.discord, services.DISCORD_PATH, '{"content": "{text}"}'),
        (services.discord, "/relay", '{"content": "**{title}**\\n{output}\\n{url}"}'),
        (services.telegram, services.TELEGRAM_PATH, '{"chat_id": 1, "text": "{title}\\n{text}"}'),
        (services.ntfy, "/", '{"topic": "ops", "message": "{text}"}'),
    ],
)
def test_a_message_is_shortened_to_fit(
    service: Callable[[Request], services.Response], path: str, template: str, notices: tuple[Notice, ...]
) -> None:
    """A message that exceeds the limit of a service is shortened, but keeps the end of the job's output and the link to
    the run."""
    with Hook(service) as hook:
        assert send(Receiver(kind="webhook", to=hook.url + path, template=template), notices=notices) == ""
    [request] = hook.requests
    assert b"disk full" in request.body
    assert b"/ui/runs/r1" in request.body


def test_a_message_about_many_jobs_is_reduced_to_a_list() -> None:
    """If the details of all failed jobs do not fit into the message, each job gets one line."""
    notices = tuple(replace(LONG, job=f"backup{n}") for n in range(100))
    with Hook(services.discord) as hook:
        assert send(Receiver(kind="webhook", to=hook.url, template='{"content": "{text}"}'), notices=notices) == ""
    content = json.loads(hook.requests[0].body)["content"]
    assert content.startswith("100 jobs failed:\nbackup0 failed on db1\nbackup1 failed on db1\n")
    assert content.endswith("…\nOverview: http://one.lan:8080/ui/\n")


def test_a_webhook_of_an_unknown_service_gets_the_full_output() -> None:
    with Hook() as hook:
        assert send(Receiver(kind="webhook", to=hook.url, template='{"log": "{output}"}'), notices=(LONG,)) == ""
    assert json.loads(hook.requests[0].body) == {"log": LONG.output_tail}


@pytest.mark.parametrize("placeholder", ["{text}", "{output}"])
def test_the_steps_of_a_progress_bar_do_not_displace_the_lines_before_it(placeholder: str) -> None:
    notice = replace(LONG, output_tail="copying photos\r\n" + "\rsent a part" * 300 + "\rsent 70%\n")
    with Hook() as hook:
        receiver = Receiver(kind="webhook", to=hook.url, template=json.dumps({"content": placeholder}))
        assert send(receiver, notices=(notice,)) == ""
    lines = [line.strip() for line in json.loads(hook.requests[0].body)["content"].split("\n")]
    assert [line for line in lines if "photos" in line or "sent" in line] == ["copying photos", "sent 70%"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "notice", [WIDE, replace(FAILED, output_tail="ошибка" * 400 + "disk full\n")], ids=["wide", "ru"]
)
def test_a_message_sent_to_ntfy_through_apprise_is_shortened_to_fit(notice: Notice) -> None:
    """The ntfy server has a lower size limit than Apprise assumes. Cyrillic text must fit too, although Apprise's JSON
    encoding triples its size."""
    with Hook(services.ntfy) as hook:
        url = f"{hook.url.replace('http', 'ntfy', 1)}/ops?mode=private"
        assert send(Receiver(kind="apprise", to=url), notices=(notice,)) == ""
    [request] = hook.requests
    assert "disk full" in json.loads(request.body)["message"]


@pytest.mark.parametrize(
    ("kind", "scheme"), [("webhook", "http"), ("ping", "http"), pytest.param("apprise", "json", marks=pytest.mark.slow)]
)
def test_only_the_title_is_resent_after_a_message_is_rejected_as_too_large(kind: str, scheme: str) -> None:
    """If the receiver has a size limit that meshcron does not know, a second request with only the title still reports
    the failure."""
    with Hook(lambda request: (413 if len(request.body) > 300 else 200, {}, b"")) as hook:
        url = hook.url.replace("http", scheme, 1)
        result = attempt(Receiver(kind=kind, to=url), notices=(LONG,))  # type: ignore[arg-type]
    whole, short = hook.requests
    assert (short.path, TITLE.encode() in short.body) == (whole.path, True)
    assert result.is_final
    assert "413" in result.error
    assert result.error.endswith("; only the title was delivered")


@pytest.mark.parametrize(
    ("kind", "status", "is_final", "requests"),
    [
        ("webhook", 400, True, 2),
        ("webhook", 403, False, 2),
        *(("webhook", status, False, 1) for status in (401, 404, 408, 429, 503)),
        ("ping", 404, True, 2),
        ("ping", 429, False, 1),
    ],
)
def test_only_an_http_error_about_the_content_is_permanent(
    kind: Literal["webhook", "ping"], status: int, requests: int, *, is_final: bool
) -> None:
    """If the content may be the cause, the title is tried. A ping does not wait for a repair of its URL."""
    with Hook(lambda request: (status, {}, b"")) as hook:
        result = attempt(Receiver(kind=kind, to=hook.url))
    assert (result.is_final, len(hook.requests)) == (is_final, requests)
    assert result.retry_after_us == (HOUR_US if status == 401 else 0)
    assert "title" not in result.error


@pytest.mark.parametrize(("reply", "is_final"), [("552 too large", True), ("554 spam", True), ("451 busy", False)])
def test_smtp_5xx_errors_are_permanent_and_4xx_errors_are_temporary(reply: str, *, is_final: bool) -> None:
    """The mail server rejects a notification that contains a job's output. After a 5xx reply, meshcron sends a short
    mail with only the title instead. After a 4xx reply, the error counts as temporary."""
    with Mailbox() as box:
        box.data_reply = lambda content: reply if b"pg_dump" in content else "250 OK"
        result = attempt(Receiver(kind="mail", to="ops@example.org", server=f"127.0.0.1:{box.port}"))
    assert (result.is_final, reply in result.error) == (is_final, True)
    assert [mail.get_content() for mail in box.mails] == [f"{TITLE}\n"] * is_final
