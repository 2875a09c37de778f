"""Recognizes chat and push services, and knows their message formats and limits.

Services count characters, UTF-16 units or bytes. The limits here are bytes of UTF-8, which is safe for all three.
tests/integration/notify/services.py names the source of each limit.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Callable, Mapping
from types import MappingProxyType
from urllib.parse import SplitResult, parse_qs, urlsplit

from msgspec import Struct

from meshcron.domain.notices import Receiver
from meshcron.runtime.notify.text import INDENT, OUTPUT_HEADING, RenderedMessage

GOTIFY_PRIORITY = 5
"""The priority of messages to Gotify. With the default of 0, its app shows no notification."""

ZERO_WIDTH_SPACE = "\u200b"
NO_BREAK_SPACE = "\u00a0"

NEWLINE_SYMBOL = "\u2424"
"""A printable character that Mattermost reads as a line break."""

_QUOTED_LINE = rf"^(?P<prefix>Error: |{INDENT})(?P<quote>.*)"
"""Matches a line of a message that may quote a job's output."""


class Service(Struct, frozen=True):
    """A service that accepts messages by webhook."""

    url: str
    """A regular expression that matches the service's webhook URLs, in the form `HOST/PATH?QUERY`."""
    bytes_max: int
    """The longest text that the service gets, including escapes."""
    body: Callable[[RenderedMessage], object] | None
    """Builds the JSON body. If None, the body is plain text and the title goes into the query parameter `title`."""
    key: str = ""
    """A JSON key whose presence in a user's template identifies this service."""


def _escape_output(text: str) -> str:
    """Escape Markdown in the lines of a message that quote a job's output. A backslash would break a URL."""
    url = r"\bhttps?://(?:[\w./~#?&=%:@,;+()$!'-]|\*(?=[\w/,?&])|\[[\w:.%-]*\](?!\())+"  # `[a](b)` would be a link
    markup = r"[\\`*~|\[<>#]|(?<![^\W_])_|_(?![^\W_])"  # an underscore within a word has no effect

    def escape(line: re.Match[str]) -> str:
        return re.sub(f"(<{url}>|{url})|{markup}", lambda match: match[1] or "\\" + match[0], line[0])

    return re.sub(_QUOTED_LINE, escape, text, flags=re.MULTILINE)


def _output_as_code(text: str) -> str:
    """Put each output into a code block, and any other quoted line that has markup into a code span."""

    def as_code(found: re.Match[str]) -> str:
        if found["output"]:
            fence, output = _backticks(found["output"], 3), re.sub(f"(?m)^{INDENT}", "", found["output"])
            return f"{OUTPUT_HEADING}\n{fence}\n{output}{fence}\n"
        if _escape_output(found[0]) == found[0]:
            return found[0]
        ticks = _backticks(found["quote"], 1)
        return f"{found['prefix']}{ticks} {found['quote'].replace(NEWLINE_SYMBOL, ' ')} {ticks}"

    return re.sub(rf"(?m)^{OUTPUT_HEADING}\n(?P<output>(?:{INDENT}.*\n)+)|{_QUOTED_LINE}", as_code, text)


def _backticks(code: str, least: int) -> str:
    """Return a delimiter that `code` cannot close, because it is longer than any run of backticks in it."""
    return "`" * max([least, *(len(run) + 1 for run in re.findall("`+", code))])


def _discord(rendered: RenderedMessage) -> object:
    return {"content": _escape_output(rendered.text), "allowed_mentions": {"parse": []}}


def _gotify(rendered: RenderedMessage) -> object:
    return {"title": rendered.title, "message": rendered.text, "priority": GOTIFY_PRIORITY}


def _mattermost(rendered: RenderedMessage) -> object:
    text = _output_as_code(rendered.text)  # Mattermost has no escape for `<`
    return {"text": re.sub(r"(?<!\w)@|<(?=[!@])", rf"\g<0>{ZERO_WIDTH_SPACE}", text)}  # no mentions


def _slack(rendered: RenderedMessage) -> object:
    return {"text": html.escape(rendered.text, quote=False)}


def _teams(rendered: RenderedMessage) -> object:
    text = _escape_output(rendered.text).replace("\n", "\n\n")  # Markdown joins lines
    text = re.sub(r"(?m)^ +(?=\S)", lambda indent: NO_BREAK_SPACE * len(indent[0]), text)  # four spaces start code
    card = {
        "type": "AdaptiveCard",
        "version": "1.4",
        "body": [
            {"type": "TextBlock", "text": rendered.title, "weight": "Bolder", "wrap": True},
            {"type": "TextBlock", "text": text, "wrap": True},
        ],
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "text": rendered.text, "attachments": [attachment]}


def _telegram(rendered: RenderedMessage) -> object:
    return {"text": rendered.text}  # the URL has the `chat_id`


SERVICES: Mapping[str, Service] = MappingProxyType(
    {
        "discord": Service(r"[^/]+/api(/v\d+)?/webhooks/\d+/[\w-]+/?\?.*", 2000, _discord, "content"),
        "gotify": Service(r"[^?]+/message\?(.*&)?token=.*", 16_000, _gotify),
        "mattermost": Service(r"[^?]+/hooks/[a-z0-9]{26}\?.*", 8000, _mattermost),
        # Ntfy turns 4,096 bytes into an attachment.
        "ntfy": Service(r"ntfy\.[^/]+/[\w-]{1,64}\?.*", 4095, None, "topic"),
        "slack": Service(r"hooks\.slack\.com/services/.*", 8000, _slack),
        "teams": Service(r"[^/]+\.(webhook\.office|logic\.azure|api\.powerplatform)\.com/.*", 4000, _teams),
        "telegram": Service(r"[^/]+/bot\d+:[\w-]+/sendMessage\?.*", 4096, _telegram, "chat_id"),
    }
)


def confirming_url(to: str) -> str:
    """Add `wait=true` to a Discord webhook URL.

    Without it, Discord reports success even if it does not save the message.
    """
    url = urlsplit(to)
    if not _has_url(SERVICES["discord"], url) or "wait" in parse_qs(url.query):
        return to
    return url._replace(query="&".join(filter(None, (url.query, "wait=true")))).geturl()


def _has_url(service: Service, url: SplitResult) -> bool:
    return bool(re.fullmatch(service.url, f"{url.hostname}{url.path}?{url.query}"))


def service_of(receiver: Receiver) -> Service | None:
    """Identify a webhook's service from its format, URL or template. Returns None for an unknown service."""
    if receiver.format:
        return SERVICES.get(receiver.format)
    url = urlsplit(receiver.to)
    by_url = [service for service in SERVICES.values() if _has_url(service, url)]
    body = json.loads(receiver.template or "{}")
    by_key = [
        service for service in SERVICES.values() if service.key and isinstance(body, dict) and service.key in body
    ]
    return next(iter(by_url + by_key), None)
