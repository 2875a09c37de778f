"""The plain webhook URL of a chat or push service works without a template."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from markdown_it import MarkdownIt
from msgspec.structs import replace

from meshcron.domain.notices import FORMATS, Receiver
from tests.integration.notify import services
from tests.integration.notify.loopback import Hook, Request
from tests.integration.notify.messages import FAILED, send

PATHS = [
    ("discord", f"{services.DISCORD_PATH}?wait=true"),
    ("telegram", f"{services.TELEGRAM_PATH}?chat_id=1"),
    ("mattermost", "/hooks/9xkt1qzbq3fy5bq1ez6o4z7wry"),
    ("gotify", "/gotify/message?token=AbCdEf"),
]


def to(url: str, **more: Any) -> Receiver:
    return Receiver(kind="webhook", to=url, **more)


def request_for(name: str, output: str = FAILED.output_tail) -> Request:
    """Returns the request that the named service receives for a failed job with this output."""
    with Hook(getattr(services, name)) as hook:
        assert send(to(f"{hook.url}/in?chat_id=1", format=name), notices=(replace(FAILED, output_tail=output),)) == ""
    return hook.requests[0]


@pytest.mark.parametrize(("name", "path"), PATHS)
def test_a_chat_service_is_recognized_by_the_path_of_its_webhook_url(name: str, path: str) -> None:
    """A webhook without a `format` gets the format of the chat service whose URLs have such a path. Unit tests cover
    the services that are recognized by their host."""
    with Hook(getattr(services, name)) as hook:
        assert send(to(hook.url + path)) == ""
    assert hook.requests[0].body == request_for(name).body


@pytest.mark.parametrize("name", [name for name in FORMATS if name != "json"])
def test_a_large_notification_fits_the_size_limit_of_each_chat_service(name: str) -> None:
    """Thirty jobs fail with long output. Each chat service accepts the resulting message, which still names the last
    job."""
    # The `notices` field is meant for programs, so a chat message omits it.
    notices = tuple(replace(FAILED, job=f"job{n}", output_tail='&"' * 2000) for n in range(30))
    with Hook(getattr(services, name)) as hook:
        assert send(to(f"{hook.url}/in?chat_id=1", format=name), notices=notices) == ""
    body = hook.requests[0].body
    assert (b"job29 failed on db1" in body, b"notices" in body) == (True, False)


@pytest.mark.parametrize("name", [name for name in FORMATS if name != "json"])
def test_each_chat_service_accepts_a_job_list_that_was_cut_to_its_size_limit(name: str) -> None:
    """A list of 200 failed jobs is cut to the last byte that the service allows. For example, ntfy refuses a message of
    exactly 4,096 bytes."""
    notices = tuple(replace(FAILED, job=f"job{n}" + "x" * 80, output_tail="") for n in range(200))
    with Hook(getattr(services, name)) as hook:
        assert send(to(f"{hook.url}/in?chat_id=1", format=name), notices=notices) == ""


@pytest.mark.parametrize("template", ["", '{"content": "{text}"}'])
@pytest.mark.parametrize(
    ("given", "sent"), [("", "?wait=true"), ("?thread_id=7", "?thread_id=7&wait=true"), ("?wait=false", "?wait=false")]
)
def test_a_request_to_a_discord_webhook_asks_for_confirmation_by_default(given: str, sent: str, template: str) -> None:
    """The query parameter `wait=true` is added to the webhook URL, unless the URL already has a `wait` parameter.
    Without this parameter, Discord reports success even for a message that it did not save."""
    with Hook(services.discord) as hook:
        assert send(to(hook.url + services.DISCORD_PATH + given, template=template)) == ""
    assert hook.requests[0].path == services.DISCORD_PATH + sent


def test_job_output_cannot_trigger_chat_mentions() -> None:
    """A job may print markup such as `@everyone`, which must not notify a whole channel."""
    output = "@everyone @channel <!here> a && b"
    assert json.loads(request_for("discord", output).body)["allowed_mentions"] == {"parse": []}
    assert "&lt;!here&gt; a &amp;&amp; b" in json.loads(request_for("slack", output).body)["text"]
    assert "@channel" not in json.loads(request_for("mattermost", output).body)["text"]


@pytest.mark.parametrize("name", FORMATS)
def test_each_format_has_the_error_of_a_group_and_of_a_single_failure_beside_it(name: str) -> None:
    """Escapes double the length of the group's error."""
    group = (replace(FAILED, job=f"job{n}" + "x" * 80, output_tail=f"{'*' * 280} db1 refused") for n in range(40))
    notices = (*group, replace(FAILED, output_tail="No space left"))
    with Hook() if name == "json" else Hook(getattr(services, name)) as hook:
        assert send(to(f"{hook.url}/in?chat_id=1", format=name), notices=notices) == ""
    parts = (b"40 jobs failed", b"db1 refused", b"Error: No space left", b"/ui/runs/r1")
    assert [part for part in parts if part not in hook.requests[0].body] == []


@pytest.mark.parametrize("name", ["discord", "teams"])
def test_markdown_in_the_error_line_and_the_output_is_escaped(name: str) -> None:
    body = request_for(name, "pg_dump failed: [a](b) *c* _d_ `e` <f>").body.decode()
    escaped = r"pg_dump failed: \[a](b) \*c\* \_d\_ \`e\` \<f\>"
    assert body.count(json.dumps(escaped).strip('"')) == 2
    assert b"/ui/runs/r1" in request_for(name, "*" * 4000).body


TRACEBACK = """\
Traceback (most recent call last):
  File "/srv/app/__init__.py", line 1, in <module>
    total = a * b[0]  # in *cents*
            ~~^~~~~~
- - -
1. retry
TypeError: '<' not supported for `a` and __b__
"""


@pytest.mark.parametrize("output", [TRACEBACK, f"```\n{TRACEBACK}\n ````\n~~~\n# a\n", f"{TRACEBACK}{'`' * 9}\n"])
def test_mattermost_gets_the_output_and_the_error_line_as_code_that_they_cannot_close(output: str) -> None:
    """Mattermost shows a backslash before `<`, so the text must have no escapes."""
    blocks = MarkdownIt().parse(json.loads(request_for("mattermost", output).body)["text"])
    inline = [one for block in blocks for one in block.children or ()]
    assert [one.content for one in blocks if one.type == "fence"] == [output]
    assert [one.content for one in inline if one.type == "code_inline"] == [TRACEBACK.splitlines()[-1]]
    assert inline[-1].content == "Read more: http://one.lan:8080/ui/runs/r1?of=x1"


@pytest.mark.parametrize(
    ("error", "sent"),
    [
        ("failed: https://example.org/_a is down", "failed: https://example.org/_a is down"),
        ("`a` failed in ``b``", "``` `a` failed in ``b`` ```"),
        ("failed\u2424\u2424# a", "` failed  # a `"),
    ],
)
def test_an_error_line_for_mattermost_is_code_only_if_it_has_markup(error: str, sent: str) -> None:
    assert f"\nError: {sent}\n" in json.loads(request_for("mattermost", error).body)["text"]


def test_a_message_with_a_long_fence_fits_the_limit_for_mattermost() -> None:
    text = json.loads(request_for("mattermost", "`" * 4000).body)["text"]
    assert (len(text.encode()) <= 8000, text.endswith("/ui/runs/r1?of=x1\n")) == (True, True)


def test_a_teams_card_shows_indented_output_as_text() -> None:
    """Four spaces would start a code block, which shows the backslashes of the escapes."""
    card = json.loads(request_for("teams", TRACEBACK).body)["attachments"][0]["content"]
    blocks = MarkdownIt().parse(card["body"][1]["text"])
    assert {one.type for one in blocks} == {"paragraph_open", "inline", "paragraph_close"}
    shown = ["".join(one.content for one in block.children).strip() for block in blocks if block.children]
    assert shown[-8:-1] == [line.strip() for line in TRACEBACK.splitlines()]
    assert "\n" + "\u00a0" * 6 + "total" in card["body"][1]["text"]


@pytest.mark.parametrize("name", ["discord", "teams"])
def test_a_url_in_the_output_is_not_escaped_but_the_markdown_after_it_is(name: str) -> None:
    body = request_for(name, "failed: https://example.org/x@1,2/~a/_b#c[d](e) #f").body.decode()
    assert json.dumps(r"failed: https://example.org/x@1,2/~a/_b#c\[d](e) \#f").strip('"') in body


@pytest.mark.parametrize(
    "url",
    [
        "https://example.org/wiki/A_(b_c)_d",
        "https://example.org/?filter[a_b]=c&ids[]=1&$top=_d",
        "http://[::1]:80/_a",
        "https://example.org/logs-*/_search",
        "<https://example.org/_a>",
    ],
)
def test_a_url_with_brackets_or_a_wildcard_stays_whole(url: str) -> None:
    content = json.loads(request_for("discord", f"failed: **{url}** [a]({url})").body)["content"]
    assert rf"failed: \*\*{url}\*\* \[a]({url})" in content


def test_ntfy_gets_plain_text_and_a_title() -> None:
    """ntfy would display JSON sent to a topic URL verbatim, so the body is plain text and the title is in the query."""
    request = request_for("ntfy")
    assert request.body.decode().startswith("backup failed on db1.\nReason: exit code 2\n")
    assert parse_qs(urlsplit(request.path).query) == {"chat_id": ["1"], "title": ["backup failed on db1"]}


def test_an_explicit_json_format_overrides_detection_from_the_url() -> None:
    """A receiver whose URL only looks like a Discord webhook can still get the generic JSON format."""
    with Hook() as hook:
        assert send(to(hook.url + services.DISCORD_PATH, format="json")) == ""
    assert json.loads(hook.requests[0].body)["notices"][0]["job"] == "backup"


@pytest.mark.parametrize("kind", ["webhook", "ping"])
def test_the_custom_headers_of_a_receiver_are_not_sent_to_another_server_after_a_redirect(kind: Any) -> None:
    """A receiver has an `Authorization` header, and its URL redirects to another server. That server does not get the
    header. The header's token is also removed from the error message."""
    headers = (("Authorization", "Bearer tk_1"),)
    with (
        Hook(lambda received: (401, {}, b"tk_1 is invalid")) as other,
        Hook(lambda received: (307, {"Location": other.url}, b"")) as hook,
    ):
        error = send(Receiver(kind=kind, to=hook.url, headers=headers))
    assert hook.requests[0].headers["authorization"] == "Bearer tk_1"
    assert "authorization" not in other.requests[0].headers
    assert error.endswith("401 Unauthorized: ... is invalid")
