"""Parses and validates the mail server, URL and template of a notification receiver, and redacts its credentials."""

from __future__ import annotations

import json
import re
import shlex
import ssl
import sys
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Literal
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from meshcron.domain.event_types import EVENTS
from meshcron.domain.notices import Receiver, masked
from meshcron.errors import InvalidRequest

PLACEHOLDERS = ("title", "text", "id", "job", "occasion", "agent", "status", "reason", "output", "url")
"""The placeholders allowed in a webhook template, as in `{"content": "{title}"}`."""

MAIL_PORTS = {"smtp": 25, "smtps": 465}
"""The default port of each scheme. `smtps` uses implicit TLS; `smtp` uses STARTTLS if the server offers it."""

SMTPS_PORT = 465
"""A server on this port always uses implicit TLS."""

WEB_SCHEMES = frozenset({"http", "https"})

HEADERS_MAX = 20
HEADER_CHARS_MAX = 4096

RESERVED_HEADERS = frozenset({"connection", "content-length", "expect", "host", "transfer-encoding"})
"""Headers that a receiver may not set, because the HTTP client controls them."""

CA_CHARS_MAX = 16 * 1024


def how_to_add_apprise(environment: Path, python: str, *, has_pip: bool) -> str:
    """Return the way to add Apprise to the kind of installation that has this virtual environment."""
    if (environment / "container-image").exists():
        return "build the image with --build-arg EXTRAS=notify"
    if (environment / "pipx_metadata.json").exists():
        return f"PIPX_HOME={shlex.quote(str(environment.parent.parent))} pipx inject {environment.name} apprise"
    if (environment / "uv-receipt.toml").exists():
        return 'repeat "uv tool install" with the option --with apprise, and restart the agent'
    if has_pip:
        return f"{shlex.quote(python)} -m pip install apprise"
    if environment == Path("/opt/meshcron"):  # only the Debian package removes pip there
        return 'build the package with the option --notify, and install it with "apt-get install --reinstall"'
    return f"uv pip install --python {shlex.quote(python)} apprise"


NO_APPRISE = "Apprise is not installed on this machine. Try: " + how_to_add_apprise(
    Path(sys.prefix), sys.executable, has_pip=find_spec("pip") is not None
)

_PLACEHOLDER = re.compile(r"\{([a-z_]+)\}")
_RECIPIENT = re.compile(r'(?:"[^"]*"|[^,])+')
_NAMED = re.compile(r'("[^"]*"|[^<>"]*?)\s*<([^<>]*)>')
_USER = re.compile(r"[a-z_][a-z0-9_-]*")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----", re.ASCII)

PingService = Literal["Healthchecks", "Uptime Kuma", "Cronitor"]

_PING_URLS: Mapping[PingService, str] = {
    "Cronitor": r"([^/]+\.)?cronitor\.link\.?(/.*)?",  # first, because it also has paths below /ping/
    "Healthchecks": r"((hc-ping\.com|hchk\.io)|.+/ping)/([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[\w-]{22}/[\w-]+)",
    "Uptime Kuma": r".+/api/push/[^/]+",
}
"""The `HOST/PATH` of each service's ping URLs. These services take any plain request to such a URL for a success."""

_REPORTS_FAILURE = re.compile(r"[?&](status=down|state=fail)(&|$)")

_CRONITOR_STATE = re.compile(r"(?P<monitor>/(?:(?:p|ping)/[^/]+/)?[^/]+)/(?P<state>run|complete|fail|ok|tick)/?")
"""The path of a Cronitor URL that ends with the state which it reports."""

_GOOD_NEWS = frozenset(event for event, traits in EVENTS.items() if traits.ping == "up")

MAIL_ADDRESS = re.compile(r"""(?!["\\]*(?:[|/]|(?i::include:)))[^\s@,;<>]+@[^\s@,;<>]+""")
"""It excludes the addresses that a mail server could deliver to a program or a file."""


class Recipient(Struct, frozen=True):
    name: str
    address: str
    """A mail address, or the bare name of a local user."""


class MailServer(Struct, frozen=True):
    """The address and user of an SMTP server."""

    host: str
    port: int
    user: str
    begins_with_tls: bool


def mail_server(text: str) -> MailServer:
    """Parse `smtp://USER@HOST:PORT`. An empty text means the local mail server. Raises InvalidRequest."""
    example = "smtp://USER@mail.example.org:587"
    try:
        url = urlsplit(text if "://" in text else f"smtp://{text or 'localhost'}")
        port = url.port
    except ValueError:
        raise InvalidRequest("server", "is not the address of a mail server", example) from None
    if url.scheme not in MAIL_PORTS or not url.hostname or url.path.strip("/") or url.query or url.fragment:
        raise InvalidRequest("server", "is not the address of a mail server", example)
    if url.password is not None:
        raise InvalidRequest(
            "server", "contains a password, which would be visible to every user", "give it as the password"
        )
    _check_host_name(url.hostname, "server", example)
    port = port or MAIL_PORTS[url.scheme]
    return MailServer(url.hostname, port, unquote(url.username or ""), url.scheme == "smtps" or port == SMTPS_PORT)


def _check_host_name(host: str, field: str, example: str) -> None:
    """Raise InvalidRequest if a name cannot even be looked up, because DNS has no encoding for it."""
    try:
        host.encode("idna")
    except UnicodeError:
        why = "has an invalid host name: a part between its dots is empty, too long, or has a forbidden character"
        raise InvalidRequest(field, why, example) from None


def recipients(text: str) -> list[Recipient]:
    """Parse a recipient list such as `root, a@example.org, Ops <b@example.org>`. Raises InvalidRequest."""
    found = []
    for part in _RECIPIENT.findall(text.strip()):
        named = _NAMED.fullmatch(part.strip())
        name, address = (named[1].strip('"'), named[2]) if named else ("", part.strip())
        if not (MAIL_ADDRESS.fullmatch(address) or _USER.fullmatch(address)):
            raise InvalidRequest(
                "to",
                f"{part.strip()!r} is not an address",
                "use an address such as ops@example.org, or a user such as root",
            )
        found.append(Recipient(name, address))
    if text.strip() and not found:
        raise InvalidRequest("to", "has no address", "give an address such as ops@example.org")
    return found


def certificates(text: str) -> str:
    """Extract the certificates from PEM text, dropping any private key.

    Empty text is allowed. Raises InvalidRequest.
    """
    if not text:
        return ""
    found = "\n".join(_CERTIFICATE.findall(text))
    if len(found) > CA_CHARS_MAX:
        raise InvalidRequest("ca", f"is longer than {CA_CHARS_MAX} characters", "give only the CA of this server")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=found)
    except ssl.SSLError, ValueError:
        raise InvalidRequest(
            "ca", "is not a certificate in PEM format", "give the content of the CA's .pem file"
        ) from None
    return found


def check_web_url(url: str) -> None:
    """Raise InvalidRequest unless `url` is a valid http or https URL."""
    example = "https://example.org/hook"
    try:
        parts = urlsplit(url)
        is_complete = parts.scheme in WEB_SCHEMES and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_complete = False
    if not is_complete or not url.isprintable() or " " in url:
        raise InvalidRequest("to", "is not the URL of a web server", example)
    _check_host_name(urlsplit(url).hostname or "", "to", example)


def headers(value: object) -> tuple[tuple[str, str], ...]:
    """Parse webhook headers from a JSON object. Raises InvalidRequest, whose message never contains a header value."""
    example = '{"Authorization": "Bearer TOKEN"}'
    if not isinstance(value, dict) or len(value) > HEADERS_MAX:
        raise InvalidRequest("headers", f"is not an object with at most {HEADERS_MAX} headers", example)
    for name, text in value.items():
        if not re.fullmatch(r"[A-Za-z0-9_-]{1,100}", name):
            raise InvalidRequest("headers", "has a name that is not letters, digits and hyphens", example)
        if name.lower() in RESERVED_HEADERS:
            raise InvalidRequest("headers", f"{name} is set by meshcron", "leave it out")
        if not (isinstance(text, str) and text.isascii() and text.isprintable() and len(text) <= HEADER_CHARS_MAX):
            why = f"the value of {name} is not one line of at most {HEADER_CHARS_MAX} ASCII characters"
            raise InvalidRequest("headers", why, example)
    return tuple((name, text.strip()) for name, text in value.items())


def ping_service(url: str) -> PingService | None:
    """Return the monitoring service that has ping URLs of this form, or None."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return None
    place = f"{parts.hostname}{parts.path.rstrip('/')}"
    return next((name for name, form in _PING_URLS.items() if re.fullmatch(form, place, re.IGNORECASE)), None)


def with_cronitor_state(path: str, state: str) -> str:
    """Return the path of a Cronitor URL with this state in place of its own. A path without a state is unchanged."""
    found = _CRONITOR_STATE.fullmatch(path)
    return f"{found['monitor']}/{state}" if found else path


def _reports_failure(url: str) -> bool:
    """Whether every request to this ping URL reports a failure."""
    found = _CRONITOR_STATE.fullmatch(urlsplit(url).path) if ping_service(url) == "Cronitor" else None
    return bool(_REPORTS_FAILURE.search(url) or (found and found["state"] == "fail"))


def kind_of(to: str) -> str:
    """Infer the receiver type from its address: `mail`, `ping`, `webhook`, or `apprise` for any other URL scheme.

    A URL that always reports a failure to its monitoring service is a webhook.
    """
    scheme, separator, _ = to.partition("://")
    if not separator:
        return "mail"
    if scheme.lower() not in WEB_SCHEMES:
        return "apprise"
    return "ping" if ping_service(to) and not _reports_failure(to) else "webhook"


def hides_failures(receiver: Receiver) -> bool:
    """Whether a webhook sends problems to a ping URL. The receiver must be decrypted."""
    return receiver.kind == "webhook" and kind_of(receiver.to) == "ping" and not _GOOD_NEWS.issuperset(receiver.on)


def kind_warnings(name: str, receiver: Receiver) -> list[str]:
    """Return a warning if a webhook sends problems to a ping URL. The receiver must be decrypted."""
    if not hides_failures(receiver):
        return []
    remedy = f"meshcron notify add {name} URL --kind ping --replace{'' if receiver.every_job else ' --only-named'}"
    return [f"it is a webhook, so {ping_service(receiver.to)} takes each failure for a success. Try: {remedy}"]


def warnings(receiver: Receiver) -> list[str]:
    """Return the reasons why this agent cannot send to an otherwise valid receiver."""
    if receiver.kind == "apprise" and find_spec("apprise") is None:
        return [f"this receiver needs Apprise on every machine that can become the leader. {NO_APPRISE}"]
    return []


def redacted_address(receiver: Receiver) -> str:
    """The address of a receiver with its secret parts hidden."""
    return masked(receiver).to


def check_template(template: str) -> None:
    """Raise InvalidRequest if a template is not JSON or has an unknown placeholder."""
    try:
        left = json.dumps(fill(template, dict.fromkeys(PLACEHOLDERS, "")))
    except ValueError as error:
        raise InvalidRequest(
            "template", f"is not JSON: {error}", 'use a template such as {"content": "{text}"}'
        ) from None
    except RecursionError:
        raise InvalidRequest(
            "template", "is nested too deeply", 'use a template such as {"content": "{text}"}'
        ) from None
    unknown = next(iter(_PLACEHOLDER.findall(left)), "")
    if unknown:
        raise InvalidRequest(
            "template", f"{{{unknown}}} is not a known placeholder", f"use one of {', '.join(PLACEHOLDERS)}"
        )


def fill(template: str, values: Mapping[str, str]) -> object:
    """Parse a JSON template and fill in its placeholders.

    Values are inserted only into strings, so they cannot alter the JSON structure.
    """

    def filled(value: object) -> object:
        match value:
            case str():
                return _PLACEHOLDER.sub(lambda found: values.get(found[1], found[0]), value)
            case list():
                return [filled(item) for item in value]
            case dict():
                return {key: filled(item) for key, item in value.items()}
            case _:
                return value

    return filled(json.loads(template))
