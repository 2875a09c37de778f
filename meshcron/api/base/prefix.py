"""Serves the API and the web UI under the path of `public_url`.

Handlers and templates use paths from the root. The agent that receives a request removes the prefix from it, and adds
the prefix to the response. So a page that another agent has rendered gets the right prefix too. Requests without the
prefix work as well, because a proxy may already have removed it.
"""

from __future__ import annotations

import re

from tornado.httputil import HTTPHeaders, HTTPServerRequest
from tornado.web import OutputTransform

from meshcron.api.base.local import LocalConnection

_LINK = re.compile(rb'(\s(?:href|src|action|formaction|data-follow)=")(?=/)')
"""An attribute whose value is a path from the root. Text from users cannot match, because its quotes are escaped."""

_COOKIE_PATH = re.compile(r"(?<=; Path=)/(?=;|$)")


def without_prefix(uri: str, prefix: str) -> str:
    """The path and query of a request, as the routes expect them."""
    rest = uri.removeprefix(prefix)
    if rest == uri or rest[:1] not in {"", "/", "?"}:
        return uri
    return rest if rest.startswith("/") else f"/{rest}"


class AddPrefix(OutputTransform):
    """Adds the prefix to the redirect, the links and a forwarded cookie of one response."""

    def __init__(self, request: HTTPServerRequest, prefix: str) -> None:
        self._prefix = prefix
        self._is_forwarded = isinstance(request.connection, LocalConnection)

    def transform_first_chunk(
        self, status_code: int, headers: HTTPHeaders, chunk: bytes, finishing: bool
    ) -> tuple[int, HTTPHeaders, bytes]:
        """Rewrites the response. A page is always sent as one chunk."""
        if self._is_forwarded:
            return status_code, headers, chunk
        if headers.get("Location", "").startswith("/"):
            headers["Location"] = self._prefix + headers["Location"]
        if cookies := headers.get_list("Set-Cookie"):  # from another agent: Tornado adds our own cookies later
            del headers["Set-Cookie"]
            for cookie in cookies:
                headers.add("Set-Cookie", _COOKIE_PATH.sub(self._prefix, cookie))
        if finishing and chunk and headers.get("Content-Type", "").startswith("text/html"):
            chunk = _LINK.sub(rb"\g<1>" + self._prefix.encode(), chunk)
            headers["Content-Length"] = str(len(chunk))
        return status_code, headers, chunk
