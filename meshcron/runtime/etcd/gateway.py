"""Sends requests to etcd's JSON gateway: picks a member, logs in, repeats requests and classifies errors.

The gateway maps etcd's gRPC API to JSON. Bytes are base64, 64-bit numbers are strings, and a response omits every field
that is false, 0 or empty.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Annotated

import msgspec
from msgspec import Struct

from meshcron.runtime.etcd.connection import INTERRUPTED, Connection, Response, ResponseTooLarge, Silent
from meshcron.runtime.etcd.errors import AuthFailed, Denied, EtcdError, QuotaExceeded, TlsFailed, Unavailable
from meshcron.runtime.etcd.settings import EtcdSettings

CALL_SECONDS = 10.0
"""The default time for which a request is repeated."""

SLOW_FACTOR = 4
"""How many times longer to wait for a login, which runs bcrypt, and for a request that is not repeated."""

TIMEOUT_GROWTH = 1.25
"""The timeout of an attempt grows by this factor after each timeout, so that a slow etcd eventually gets through."""

PAUSE_SECONDS = 0.05, 0.5
"""The first and the longest pause after a request has failed at every member."""

QUOTED_CHARACTERS_MAX = 200

_REQUIREMENTS = "meshcron needs etcd 3.4 or later, with at least the default --max-request-bytes and --max-txn-ops"

_CHECK_MAJORITY = "check that a majority of its members is running, and that ledger names their client ports"

_CHECK_GATEWAY = (
    "check that ledger names etcd's client port, and that the gateway is enabled "
    "(etcd 3.4 with --config-file needs `enable-grpc-gateway: true` in that file)"
)

_CHECK_CLIENT_USAGE = (
    "check that etcd's server certificate has the extended key usage clientAuth, "
    "because its JSON gateway also uses it as a client"
)

_INTERNAL_CONNECTION_ERRORS = ("connection closed", "connection error")
"""How the gateway of etcd 3.4 and 3.5 reports that it cannot connect to its own server."""

_FINAL_CODES = frozenset({3, 5, 7, 8, 9, 11, 12, 16})
"""The gRPC status codes that a repetition would get again, such as INVALID_ARGUMENT and PERMISSION_DENIED."""

_TOKEN_ERRORS = ("invalid auth token", "revision of auth store is old", "user name is empty")


class LeaseNotFound(EtcdError):
    """A request names a lease that has expired."""


class _LoginRequired(Unavailable):
    """The token has expired, or etcd has begun to require one."""


class _AuthDisabled(EtcdError):
    """etcd does not authenticate its clients."""


class Empty(Struct):
    """A response whose content does not matter."""


class _Login(Struct):
    token: Annotated[str, msgspec.Meta(pattern=r"\A[!-~]+\Z")]


class _Status(Struct):
    """A gRPC error. In a stream of etcd 3.4, its code is named `grpc_code`."""

    message: str = ""
    code: int = 0
    grpc_code: int = 0


class _Envelope(_Status):
    """The fields that tell a result from an error. A stream wraps either, and always has the HTTP status 200."""

    header: msgspec.Raw = msgspec.Raw()
    result: msgspec.Raw = msgspec.Raw()
    error: str | _Status = ""


class _Session(Struct):
    """What a gateway shares with its siblings, so that each of them need not log in or find a working member."""

    member: int = 0
    """The position of the member that served the last call."""
    token: str | None = None
    """None before the login, and "" if etcd needs no token."""
    is_token_suspect: bool = False
    """Whether a request has failed at all members since the last login, so that etcd may have been restored.

    A restored etcd does not reject a newer token. It holds the request until its log has reached the token's index.
    """
    lease_warning: str = ""


class Gateway:
    """A client of one etcd cluster. Its methods block, and only one thread at a time may call them."""

    def __init__(self, settings: EtcdSettings) -> None:
        self.settings = settings
        self._connections = [Connection(settings, address) for address in settings.url.endpoints]
        self._session = _Session()
        self._interrupted = threading.Event()
        self._date = ""

    def sibling(self) -> Gateway:
        """Create a gateway with connections of its own, for another thread."""
        other = Gateway(self.settings)
        other._session = self._session
        return other

    @property
    def server_wall_us(self) -> int:
        """etcd's clock at its last response, rounded down to a second; 0 if it is unknown."""
        try:
            return int(parsedate_to_datetime(self._date).timestamp()) * 1_000_000
        except ValueError, OverflowError:
            return 0

    @property
    def lease_warning(self) -> str:
        """A warning, with the remedy, if the last lease was longer than requested; otherwise ""."""
        return self._session.lease_warning

    def note_lease(self, requested_seconds: int, granted_seconds: int) -> None:
        """Note the duration of a new lease. etcd grants no less than 1.5 times its election timeout."""
        warning = (
            f"etcd grants a lease of {granted_seconds} s instead of {requested_seconds} s, so runs can start late when "
            f"the leader loses power; lower etcd's --election-timeout to {requested_seconds * 2000 // 3} or less"
        )
        self._session.lease_warning = warning if granted_seconds > requested_seconds else ""

    def call[Result](
        self, method: str, request: Mapping[str, object], kind: type[Result], seconds: float = CALL_SECONDS
    ) -> Result:
        """Send a request to the members in turn, until one serves it or `seconds` have passed. Raises EtcdError.

        The request may take effect more than once, and after this method has returned. Each member is tried at least
        once.
        """
        body = msgspec.json.encode(request)
        until = time.monotonic() + seconds
        timeout, pause = self.settings.attempt_seconds, PAUSE_SECONDS[0]
        failures: dict[Connection, EtcdError] = {}
        first = self._session.member
        while True:
            for connection in self._connections[first:] + self._connections[:first]:
                if self._interrupted.is_set():
                    raise Unavailable(INTERRUPTED)
                try:
                    result = self._authenticated(connection, method, body, kind, timeout)
                    self._session.member = self._connections.index(connection)
                    return result
                except (Unavailable, TlsFailed) as error:
                    failures[connection] = error
                    timeout *= TIMEOUT_GROWTH if isinstance(error, Silent) else 1
                connection.close()
                if len(failures) == len(self._connections):
                    self._session.is_token_suspect = True
                    if time.monotonic() >= until:
                        raise _summary(failures)
            if all(isinstance(error, TlsFailed) for error in failures.values()):
                raise _summary(failures)
            self._interrupted.wait(pause)
            pause = min(2 * pause, PAUSE_SECONDS[1])

    def call_member[Result](self, member: int, method: str, kind: type[Result]) -> Result:
        """Send a request without arguments once, to the member at this position in the URL. Raises EtcdError."""
        seconds = SLOW_FACTOR * self.settings.attempt_seconds
        return self._authenticated(self._connections[member], method, b"{}", kind, seconds)

    def metrics(self, member: int) -> str:
        """Read the Prometheus metrics of the member at this position; "" if it has none. Raises EtcdError."""
        seconds = SLOW_FACTOR * self.settings.attempt_seconds
        response = self._connections[member].request("/metrics", None, {}, seconds)
        return response.body.decode(errors="replace") if response.status == HTTPStatus.OK else ""

    def close(self) -> None:
        for connection in self._connections:
            connection.close()

    def interrupt(self) -> None:
        """Make the call in progress and all later calls fail. Any thread may call this."""
        self._interrupted.set()
        for connection in self._connections:
            connection.interrupt()

    def _authenticated[Result](
        self, connection: Connection, method: str, body: bytes, kind: type[Result], seconds: float
    ) -> Result:
        """Send a request to one member, and log in first if there is no valid token."""
        token = self._session.token if self.settings.user else ""
        is_suspect = bool(token) and self._session.is_token_suspect
        if token is not None and not is_suspect:
            with suppress(_LoginRequired):
                return self._post(connection, method, body, kind, seconds, token)
        login = msgspec.json.encode({"name": self.settings.user, "password": self.settings.password()})
        login_seconds = seconds if is_suspect else SLOW_FACTOR * seconds  # a silent member must not prolong an outage
        try:
            token = self._post(connection, "auth/authenticate", login, _Login, login_seconds, "").token
        except _AuthDisabled:
            token = ""  # lets an operator configure the clients before enabling authentication
        self._session.token, self._session.is_token_suspect = token, False
        return self._post(connection, method, body, kind, seconds, token)

    def _post[Result](
        self, connection: Connection, method: str, body: bytes, kind: type[Result], seconds: float, token: str
    ) -> Result:
        headers = {"Grpc-Metadata-Hasleader": "true"}  # a member without a quorum then fails at once
        if token:
            headers["Authorization"] = token
        response = connection.request(f"/v3/{method}", body, headers, seconds)
        try:
            envelope = msgspec.json.decode(response.body, type=_Envelope)
            if response.status == HTTPStatus.OK and (envelope.header or envelope.result):
                self._date = response.date
                return msgspec.json.decode(envelope.result or response.body, type=kind, strict=False)
        except ValueError, RecursionError:
            raise self._not_etcd(connection, response) from None
        status = envelope.error if isinstance(envelope.error, _Status) else envelope
        if not status.code and not status.grpc_code:
            raise self._not_etcd(connection, response)
        raise self._error(status.code or status.grpc_code, quoted(status.message), token)

    def _not_etcd(self, connection: Connection, response: Response) -> EtcdError:
        if b"CommonName" in response.body:
            return TlsFailed(
                f"etcd rejects the certificate {self.settings.cert}, because its JSON gateway accepts no common name "
                "(CN) while authentication is enabled; use a certificate without one, and set ledger_user"
            )
        if b"HTTP request" in response.body and b"HTTPS" in response.body:  # the wording of Go's servers and of nginx
            return connection.requires_tls()
        advice = _CHECK_GATEWAY if response.status == HTTPStatus.NOT_FOUND else ""
        return Unavailable(f"not a response of etcd's JSON gateway: HTTP {response.status}", advice)

    def _error(self, code: int, message: str, token: str) -> EtcdError:
        user, prefix = self.settings.user, self.settings.url.prefix
        needs_token = any(text in message for text in _TOKEN_ERRORS)
        is_denied = "permission denied" in message
        if not user and (needs_token or is_denied):
            return AuthFailed("etcd requires a user name and a password; set ledger_user and ledger_password_file")
        if needs_token or (is_denied and not token):
            return _LoginRequired(message)
        if is_denied:
            return Denied(
                f"the etcd user {user!r} may not read and write {prefix}/; "
                f"run `etcdctl role grant-permission ROLE --prefix readwrite {prefix}/` for a role of that user"
            )
        if "authentication failed" in message:
            return AuthFailed(
                f"etcd rejects the user {user!r} or its password; check ledger_user and {self.settings.password_file}"
            )
        if "authentication is not enabled" in message:
            return _AuthDisabled(message)
        if "database space exceeded" in message:
            return QuotaExceeded()
        if "lease not found" in message:
            return LeaseNotFound(message)
        if "received message larger than max" in message:  # the gateway of etcd 3.4.16 passes on at most 4 MiB
            return ResponseTooLarge(f"etcd rejects a request: {message}; {_REQUIREMENTS}")
        if code in _FINAL_CODES and "too many requests" not in message:
            return EtcdError(f"etcd rejects a request: {message}; {_REQUIREMENTS}")
        is_internal = self.settings.url.tls and any(text in message for text in _INTERNAL_CONNECTION_ERRORS)
        return Unavailable(message.removeprefix("etcdserver: "), _CHECK_CLIENT_USAGE if is_internal else "")


def _summary(failures: Mapping[Connection, EtcdError]) -> EtcdError:
    """Combine the failures at all members. A wrong setting is more useful to report than an unreachable member."""
    for error in failures.values():
        if isinstance(error, TlsFailed):
            return error
    causes = ", ".join(sorted(f"{connection.address} ({error})" for connection, error in failures.items()))
    advice = {error.advice or _CHECK_MAJORITY for error in failures.values() if isinstance(error, Unavailable)}
    return Unavailable(f"cannot reach etcd at {causes}; {'; '.join(sorted(advice))}")


def quoted(text: str) -> str:
    """Make a server's text safe for one line of a log or a terminal."""
    return "".join(character if character.isprintable() else " " for character in text[:QUOTED_CHARACTERS_MAX])
