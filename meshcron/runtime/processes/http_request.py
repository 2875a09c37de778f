"""Sends the request of a job with the executor `http`, and prints the answer.

This is a program of its own, so timeout, kill, output and at-most-once hold as for any command. It reads the job's
`executor_config` as JSON from standard input: headers hold tokens, and every user can read a list of arguments. It
imports nothing of ours, so that it starts fast. api/schema/http_jobs.py has checked the values.
"""

import base64
import json
import os
import re
import ssl
import string
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from http.client import HTTPException, HTTPResponse, InvalidURL
from urllib.parse import quote, unquote, urljoin, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request, UnknownHandler

SILENT_SECONDS = 30
"""How long a server may be silent where the job has no timeout."""

REDIRECTS = frozenset({301, 302, 303, 307, 308})
REPEATING = frozenset({307, 308})
"""Redirects that keep method and body. All others continue with GET."""

REDIRECTS_MAX = 10

SEARCHED_BYTES = 1024 * 1024
"""How much of an answer is searched for `expectBody`."""

CERTIFICATE_REMEDIES = {
    **dict.fromkeys((9, 10), "Renew the certificate, or check the clock of this machine"),
    **dict.fromkeys((62, 64), "Use a host name that the certificate lists"),
}
"""By OpenSSL's verification error: not yet valid, expired; wrong host name, wrong IP address."""

VARIABLE = re.compile(r"\$\{(\w+)\}")
ENCODED = re.compile(r"%[0-9A-Fa-f]{2}")
PATH_AND_QUERY = re.compile(r"[^?#]*\?[\w.-]+=[^#]*")
FORM_BODY = re.compile(r"[\w.%\[\]-]+=\S*\n?")
OUTSIDE_STRING = re.compile(r'(?:[^"]|"(?:[^"\\]|\\.)*+")*+', re.DOTALL)
"""The beginning of a JSON text, if it does not end inside a string."""

Escape = Callable[[str, str, str], str]
"""Escapes a value for its place: (value, the finished text before it, the template after it) -> text."""


def verbatim(value: str, _before: str, _after: str) -> str:
    """Escapes nothing."""
    return value


def filled(template: str, escape: Escape = verbatim, env: Mapping[str, str] = os.environ) -> str:
    """Replace each `${NAME}` that the environment defines. This is how a secret gets into a request."""
    text, position = "", 0
    for found in VARIABLE.finditer(template):
        text, position = text + template[position : found.start()], found.end()
        text += escape(env[found[1]], text, template[position:]) if found[1] in env else found[0]
    return text + template[position:]


def percent_encoded(value: str, breaking: str, safe: str = "") -> str:
    """Encodes a value that has one of the `breaking` characters. Any other value may already be encoded, and stays."""
    return quote(value, safe=safe) if set(value) & set(breaking) else value


def in_query(value: str, before: str, _after: str) -> str:
    """Escapes a value in a query or form. Where a name is expected, the value may hold whole parameters."""
    if "=" not in before.rpartition("&")[2]:
        return value.replace("#", "%23")
    return percent_encoded(value, "&#" if ENCODED.search(value) else "&#+")


def in_url(value: str, before: str, after: str) -> str:
    """Escapes a value in a URL. In place of the scheme or host, the value may hold any part of the URL."""
    value = re.sub(r"[\t\r\n]", "", value)  # as urlsplit does
    if "?" in before:
        return in_query(value, before.partition("?")[2], after)
    _, has_scheme, rest = before.partition("://")
    if "/" in rest:
        brings_query = "?" not in after and PATH_AND_QUERY.fullmatch(value)
        return value if brings_query else percent_encoded(value, "?#", safe="/")
    in_login = has_scheme and re.match(r"[^/?#]*@", after)
    return percent_encoded(value, "/?#[]") if in_login else value


def in_json(value: str, before: str, _after: str) -> str:
    """Escapes a value inside a JSON string, unless it is valid there. Elsewhere the value is JSON itself."""
    if OUTSIDE_STRING.fullmatch(before) or re.fullmatch(
        r'(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9A-Fa-f]{4})*+', value
    ):
        return value
    return json.dumps(value, ensure_ascii=False)[1:-1]


def body_escape(template: str, headers: Mapping[str, str]) -> Escape:
    """How to escape values in this body: as JSON, as a form, or not at all."""
    media_type = next((value.lower() for name, value in headers.items() if name.lower() == "content-type"), "")
    if "json" in media_type or is_json(VARIABLE.sub("0", template)):
        return in_json
    is_form = "x-www-form-urlencoded" in media_type or (not media_type and FORM_BODY.fullmatch(template))
    return in_query if is_form else verbatim


def basic_credentials(url: str) -> str:
    """The user and password of a URL as Basic authentication sends them; "" if it has none."""
    return base64.b64encode(unquote(urlsplit(url).netloc.rpartition("@")[0]).encode()).decode()


def ascii_only(text: str) -> str:
    """Percent-encodes what a request line cannot contain."""
    return quote(text, safe=string.punctuation)


def encoded_forms(url: str, env: Mapping[str, str], secret_names: Iterable[str]) -> set[str]:
    """The other forms in which a request to this URL template may carry the secrets. The agent masks them."""
    forms = set()
    for name in secret_names:
        value = env[name]
        line = in_url(value, "", "")
        encoded = {quote(value, safe=""), quote(line, safe=""), quote(line, safe="/"), ascii_only(line)}
        encoded |= {ascii_only(line.replace("#", "%23")), unquote(line), json.dumps(value, ensure_ascii=False)[1:-1]}
        forms |= encoded - {value}
        if name in VARIABLE.findall(url):
            with suppress(ValueError):  # the request will fail, and say so
                forms.add(basic_credentials(filled(url, in_url, env)))
    return forms - {""}


def is_json(text: str | bytes) -> bool:
    """Whether this is a JSON object or array."""
    try:
        return isinstance(json.loads(text), dict | list)
    except (ValueError, RecursionError):
        return False


def request_of(method: str, url: str, headers: Mapping[str, str], body: bytes | None) -> Request:
    """A request as urllib takes it: the path in ASCII, and the user and password of the URL as a header."""
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2]
    own = {"User-Agent": "meshcron"}
    if body and is_json(body):
        own["Content-Type"] = "application/json"
    if credentials := basic_credentials(url):
        own["Authorization"] = f"Basic {credentials}"
    path, query = ascii_only(parts.path), ascii_only(parts.query)
    plain = parts._replace(netloc=host.encode("idna").decode(), path=path, query=query).geturl()
    return Request(plain, body, {**own, **headers}, method=method)  # noqa: S310 - the opener knows only HTTP


def opener_of(config: Mapping[str, str]) -> OpenerDirector:
    """Build the urllib opener. It obeys `https_proxy` in the job's environment, and follows no redirect."""
    tls = ssl.create_default_context(cafile=filled(config.get("tlsRootCAsFile", "")) or None)
    # The same rules on every Python. The strict mode of 3.13 refuses a CA that plain `openssl req -x509` makes.
    tls.verify_flags = tls.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    if config.get("tlsNoVerifyPeer", "").lower() in {"true", "1", "t"}:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if certificate := config.get("tlsCertificateFile"):
        tls.load_cert_chain(filled(certificate), filled(config.get("tlsCertificateKeyFile", "")) or None)
    opener = OpenerDirector()
    for handler in (ProxyHandler(), HTTPHandler(), HTTPSHandler(context=tls), UnknownHandler()):
        opener.add_handler(handler)
    return opener


def send(opener: OpenerDirector, config: Mapping[str, str], codes: list[int]) -> HTTPResponse:
    """The answer at the end of all redirects. A redirect that the job expects is not followed."""
    method, url = (config.get("method") or "GET").upper(), filled(config["url"], in_url)
    lines = (filled(line).partition(":") for line in json.loads(config.get("headers") or "[]"))
    headers = {name.strip(): value.strip().encode().decode("latin-1") for name, _, value in lines}
    template = config.get("body", "")
    body = filled(template, body_escape(template, headers)).encode() or None
    seconds = None if config.get("has_timeout") else SILENT_SECONDS
    for _ in range(REDIRECTS_MAX + 1):
        answer: HTTPResponse = opener.open(request_of(method, url, headers, body), timeout=seconds)
        if answer.status not in REDIRECTS or answer.status in codes or "Location" not in answer.headers:
            return answer
        answer.close()
        before, url = urlsplit(url), urljoin(url, answer.headers["Location"])
        if urlsplit(url)[:2] not in {before[:2], ("https", before.netloc)}:  # tokens are for one server
            headers = {name: value for name, value in headers.items() if name.lower() == "content-type"}
        if answer.status not in REPEATING and method != "HEAD":
            method, body = "GET", None
    raise HTTPException(f"more than {REDIRECTS_MAX} redirects")


def show(answer: HTTPResponse) -> str:
    """Print status and body as they come. Returns the beginning of the body."""
    out, kept, last = sys.stdout.buffer, bytearray(), b"\n"
    out.write(f"HTTP {answer.status} {answer.reason}\n".encode())
    while piece := answer.read1(SEARCHED_BYTES):
        out.write(piece)
        out.flush()
        kept += piece[: SEARCHED_BYTES - len(kept)]
        last = piece
    if not last.endswith(b"\n"):
        out.write(b"\n")
    if answer.length:
        raise HTTPException(f"the answer broke off {answer.length} bytes before its end")
    try:
        return kept.decode(answer.headers.get_content_charset("utf-8"), "replace")
    except LookupError:
        return kept.decode("utf-8", "replace")


def why_failed(config: Mapping[str, str]) -> str | None:
    """Send the request. Returns None on success, or an error text that reveals no URL path and no header."""
    used = " ".join(text for key, text in config.items() if key in {"url", "headers", "body"} or key.endswith("File"))
    for name in sorted(set(VARIABLE.findall(used)) - os.environ.keys()):
        sys.stderr.write(f"${{{name}}} is sent as it is: the job has no such variable or secret\n")
    codes = [int(code) for code in re.findall(r"\d+", config.get("expectCode", ""))]
    host = urlsplit(config["url"]).netloc.rpartition("@")[2]
    try:
        opener = opener_of(config)
    except OSError as error:
        files = ", ".join(value for key, value in config.items() if key.endswith("File") and value)
        return f"Cannot read the certificates in {files}: {error}"
    try:
        with send(opener, config, codes) as answer:
            text = show(answer)
    except (OSError, HTTPException, ValueError) as error:
        return f"The request to {host} failed: {cause(getattr(error, 'reason', error), config)}"
    if answer.status not in (codes or range(200, 300)):
        return f"{host} answered {answer.status}, and the job expects {config.get('expectCode') or '200 to 299'}"
    expected = config.get("expectBody", "")
    if expected not in text and not re.search(expected, text):
        return f"The answer of {host} does not contain {expected!r}"
    return None


def cause(error: object, config: Mapping[str, str]) -> str:
    """An error of the connection in words, with the remedy where there is one."""
    if isinstance(error, ssl.SSLCertVerificationError):
        unknown_ca = "Try: tlsRootCAsFile"
        if config.get("tlsRootCAsFile"):
            unknown_ca = "Check that tlsRootCAsFile contains the CA that issued it"
        remedy = CERTIFICATE_REMEDIES.get(error.verify_code, unknown_ca)
        return f"its certificate is not trusted ({error.verify_message.rstrip('.')}). {remedy}"
    if isinstance(error, TimeoutError):
        return "the server did not answer in time. Try: give the job a timeout"
    if isinstance(error, ValueError | InvalidURL):
        return "the URL or a header is not valid. Check the values of the variables in them"
    return str(getattr(error, "strerror", None) or error)


if __name__ == "__main__":
    wrong = why_failed(json.load(sys.stdin.buffer))
    sys.stdout.flush()
    sys.exit(wrong)
