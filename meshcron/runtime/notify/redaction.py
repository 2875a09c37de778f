"""Removes a receiver's secrets from its error responses, because every user with the viewer role can read those
errors."""

from __future__ import annotations

import html
import re
from collections.abc import Iterable, Iterator
from urllib.parse import unquote

from meshcron.domain.notices import HIDDEN, Receiver
from meshcron.runtime.notify.text import one_line
from meshcron.text.receivers import WEB_SCHEMES

QUOTE_CHARS = 200
"""How much of an error response is quoted. Many services explain the error there."""

RESPONSE_BYTES = 16 * 1024
"""How much of a response is searched for secrets.

They are removed before the quote is cut, so the cut never splits one.
"""

SECRET_CHARS_MIN = 3
"""Shorter parts of a URL, such as `v1`, are not treated as secrets."""

TOKEN_CHARS_MIN = 8
"""A secret of at least this length is removed even inside a word, and so is any fragment of a secret of this length."""

_WORD = re.compile(rf"[\w-]{{{TOKEN_CHARS_MIN},}}")
_JSON_ESCAPE = re.compile(r"\\u([0-9a-fA-F]{4})|\\(/)")
_TEMPLATE_TOKEN = re.compile(rf'"([^\s"{{}},]{{{TOKEN_CHARS_MIN},}})"(?!\s*:)')


def secrets_of(receiver: Receiver) -> list[str]:
    """Return a receiver's secret values, which the API does not show."""
    tokens = [word for _, value in receiver.headers for word in value.split()]
    return [*url_secrets(receiver.to), receiver.password, *tokens, *_TEMPLATE_TOKEN.findall(receiver.template)]


def url_secrets(url: str) -> Iterator[str]:
    """Yield the parts of a URL that may be secret: login, path and query values.

    In an Apprise URL, the host may be a token too.
    """
    scheme, _, rest = url.partition("://")
    place, _, query = rest.partition("?")
    authority, slash, path = place.partition("/")
    yield slash + path
    yield from re.split("[:@]", authority.rpartition("@")[0] if scheme.lower() in WEB_SCHEMES else authority)
    yield from re.split("[/:@]", path)
    yield from (pair.split("=", 1)[-1] for pair in query.split("&"))


def quoted(response: str, secrets: Iterable[str]) -> str:
    """Return the start of a response as one line, with the secrets redacted in any common encoding."""
    text = _decoded(response[:RESPONSE_BYTES])
    known = {plain for secret in secrets if len(plain := _decoded(secret).lower()) >= SECRET_CHARS_MIN}
    for secret in sorted(known, key=len, reverse=True):
        is_word = len(secret) < TOKEN_CHARS_MIN
        pattern = rf"(?<![a-z0-9]){re.escape(secret)}(?![a-z0-9])" if is_word else re.escape(secret)
        text = re.sub(pattern, HIDDEN, text, flags=re.IGNORECASE)
    text = _WORD.sub(lambda word: HIDDEN if any(word[0].lower() in secret for secret in known) else word[0], text)
    return one_line(text)[:QUOTE_CHARS]


def _decoded(text: str) -> str:
    """Undo JSON, HTML and URL escaping. URL escaping is undone twice, for a URL inside a URL."""
    text = _JSON_ESCAPE.sub(lambda found: found[2] or chr(int(found[1], 16)), text)
    return unquote(unquote(html.unescape(text)))
