"""Decides whether an http job follows a redirect. It does not if a success would then say nothing about its work."""

import re
import string
from collections.abc import Mapping
from http import HTTPStatus
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from meshcron.http_urls import is_same_server, kept_on_https, place
from meshcron.runtime.processes.http_variables import ascii_only

REDIRECTS = frozenset({301, 302, 303, 307, 308})
REPEATING = frozenset({307, 308})
"""Redirects that keep method and body. All others continue with GET."""

REDIRECTS_MAX = 10

READING = frozenset({"GET", "HEAD", "OPTIONS"})
"""The methods that change nothing. Every other request, and every request with a body, is a *write*."""

_SIGN_IN_PAGE = re.compile(r"/(?:wp-)?(?:log|sign)[-_]?(?:in|on)(?:\.\w+)?(?:;.*)?$", re.IGNORECASE)


class RefusedRedirect(Exception):
    """A redirect is not followed. `of_write` says that the job's request is a write, which may have been processed."""

    def __init__(self, message: str, *, of_write: bool) -> None:
        super().__init__(message)
        self.of_write = of_write


class Redirects:
    """The method, URL and body of a job's request, as its redirects change them."""

    def __init__(self, config: Mapping[str, str], url: str, body: bytes | None) -> None:
        """`url` and `body` have their variables filled in. Raises ValueError for an invalid URL."""
        self.method = (config.get("method") or "GET").upper()
        self.url = self._first = _with_ascii_host(urlsplit(url))
        self.body = body
        self.has_left_server = False
        """Whether a redirect has led to another server, which must not get the job's tokens."""
        self._config = config
        self._began_as_write = self._is_write()
        self._count = 0

    def _is_write(self) -> bool:
        return bool(self.body) or self.method not in READING

    def follow(self, status: int, location: str) -> None:
        """Change the request as a redirect asks. Raises RefusedRedirect, or ValueError for an invalid location."""
        keeps_method = status in REPEATING or self.method == "HEAD"
        escaped = quote(location, safe=string.punctuation, encoding="latin-1")  # as http.client has decoded it
        named = urlsplit(urljoin(self.url.geturl(), escaped))
        if named.scheme not in {"http", "https"}:
            raise self._refusal(f"unknown url type: {named.scheme}")
        if_processed = f"If it was processed, set expectCode to {status}"
        target = kept_on_https(self.url, named, is_repeated=keeps_method or self.method == "GET")
        if target is None:
            error = f"the server redirects it to {self._shown(named)}, which is not encrypted"
            raise self._refusal(f"{error}. Correct the URL or the server. {if_processed}")
        if not keeps_method and self._is_write() and (how := _correction(status, self.url, target)):
            error = f"the server returned {status} instead of processing the {self.method}"
            raise self._refusal(f"{error}. Correct the URL: {how}. {if_processed}")
        if not self._config.get("expectBody") and self._may_be_sign_in(target):
            error = f"the server redirects it to {self._shown(target)}, which may be a sign-in page"
            remedy = "Check the URL and the login. To follow the redirect, set expectBody to a text of the real result"
            raise self._refusal(f"{error}. {remedy}. {if_processed}")
        self._count += 1
        if self._count > REDIRECTS_MAX:
            raise self._refusal(f"more than {REDIRECTS_MAX} redirects")
        self.has_left_server |= not is_same_server(self.url, target)
        self.url = target
        if not keeps_method:
            self.method, self.body = "GET", None

    def _refusal(self, message: str) -> RefusedRedirect:
        return RefusedRedirect(message, of_write=self._began_as_write)

    def _may_be_sign_in(self, target: SplitResult) -> bool:
        """Whether a page is another one on another host, has a name such as `/login`, or is told to return to the
        job's, as by `?next=/cron`."""
        path = _page(self._first)
        if target.hostname != self.url.hostname and _page(target) != path:
            return True
        is_front_page = not (path or self._first.query or self._began_as_write)  # the job checks that the site is up
        if _SIGN_IN_PAGE.search(_page(target)) and not (is_front_page or _SIGN_IN_PAGE.search(path)):
            return True
        returns = re.compile(rf"(?:^|[=:])(?://[^/&]+)?{re.escape(path) + '/?' if path else '/'}(?:$|[&?#])")
        own, found = (len(returns.findall(_decoded(url.query))) for url in (self._first, target))
        return found > own

    def _shown(self, target: SplitResult) -> str:
        """Name a page for an error, without its query, and without what a variable has put into the job's URL."""
        words = re.compile(r"[^/?&=]+")
        hidden = set(words.findall(_decoded(f"{self._first.path}?{self._first.query}")))
        hidden -= set(words.findall(_decoded(self._config["url"])))
        path = _decoded(target.path).partition(";")[0]  # a session ID may follow
        return _origin(target) + ascii_only(words.sub(lambda word: "***" if word[0] in hidden else word[0], path))


def _with_ascii_host(url: SplitResult) -> SplitResult:
    """Spell an international host name as a server does in a redirect."""
    login, at, host = url.netloc.rpartition("@")
    return url._replace(netloc=login + at + host.encode("idna").decode())


def _decoded(text: str) -> str:
    """Undo percent-encoding twice, for a URL inside a URL."""
    return unquote(unquote(text))


def _page(url: SplitResult) -> str:
    return _decoded(url.path).removesuffix("/")


def _origin(url: SplitResult) -> str:
    """Return the scheme, host and port of a URL, without a default port."""
    return f"{url.scheme}://{place(url).lower()}".removesuffix(":443" if url.scheme == "https" else ":80")


def _correction(status: int, old: SplitResult, new: SplitResult) -> str:
    """Say how a redirect corrects the URL of a request. Returns "" if the server may have done its work first.

    An application redirects after its work to another page, or to the same one. The result contains no path, which can
    be a secret.
    """
    if unquote(old.query) != unquote(new.query) or _page(old) != _page(new):
        return ""
    steps = [f"use {_origin(new)}"] if _origin(new) != _origin(old) else []
    has_same_path = unquote(old.path or "/") == unquote(new.path or "/")
    if not has_same_path:
        steps.append("add a final slash" if new.path.endswith("/") else "remove the final slash")
    has_moved = status == HTTPStatus.MOVED_PERMANENTLY or (status == HTTPStatus.FOUND and has_same_path)
    return " and ".join(steps) if has_moved else ""
