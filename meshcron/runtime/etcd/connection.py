"""A kept HTTP connection to one member of etcd.

It uses `http.client`, which ignores proxy variables and follows no redirects. Tornado's client cannot read the HTTP
trailer that etcd 3.4 adds to its errors, and connects again for each request.
"""

from __future__ import annotations

import re
import socket
import ssl
import time
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead

from msgspec import Struct

from meshcron.runtime.etcd.errors import EtcdError, TlsFailed, Unavailable
from meshcron.runtime.etcd.settings import EtcdSettings
from meshcron.text.values import Address

RESPONSE_BYTES_MAX = 8 * 1024 * 1024
"""Size limit of a response. The largest value is about 700 KiB in base64."""

READ_BYTES = 256 * 1024

BODY_SECONDS = 30.0
"""Time limit for the body of a response that keeps arriving."""

INTERRUPTED = "the agent is stopping"

_CHECK_HTTP_PORT = (
    "check that etcd is running, and that ledger names its client port, "
    "or the port of --listen-client-http-urls if it has that option"
)

_CERTIFICATE_ALERT = re.compile(r"ALERT_.*(CERTIFICATE|UNKNOWN_CA)")


class ResponseTooLarge(EtcdError):
    """A response exceeds RESPONSE_BYTES_MAX."""


class Silent(Unavailable):
    """A member did not respond in time."""


class Response(Struct, frozen=True):
    status: int
    body: bytes
    date: str
    """The `Date` header, or ""."""


class Connection:
    """Sends one request at a time to one member, and connects when necessary. All methods block."""

    def __init__(self, settings: EtcdSettings, address: Address) -> None:
        self._settings = settings
        self.address = address
        self._http: HTTPConnection | None = None
        self._interrupted = False

    def request(self, path: str, body: bytes | None, headers: dict[str, str], seconds: float) -> Response:
        """POST `body`, or GET if it is None. Raises TlsFailed, ResponseTooLarge, and Unavailable with only the cause.

        `seconds` limits each silence of the member.
        """
        if self._http is not None:
            try:
                return self._exchange(self._http, path, body, headers, seconds)
            except TimeoutError as error:
                raise self._explain(error, seconds) from None
            except OSError, HTTPException:
                pass  # a restart or a load balancer may have closed the idle connection
        if self._interrupted:
            raise Unavailable(INTERRUPTED)
        host, port = self.address.host, self.address.port
        if self._settings.url.tls:
            self._http = HTTPSConnection(host, port, context=self._settings.tls_context())
        else:
            self._http = HTTPConnection(host, port)
        try:
            return self._exchange(self._http, path, body, headers, seconds)
        except (OSError, HTTPException) as error:
            raise self._explain(error, seconds) from None

    def close(self) -> None:
        if self._http is not None:
            self._http.close()
            self._http = None

    def interrupt(self) -> None:
        """Make a request in progress fail, and connect no more. This is the only method for other threads."""
        self._interrupted = True
        if (http := self._http) is not None and (sock := http.sock) is not None:
            with suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket.shutdown would drop the TLS state in use

    def requires_tls(self) -> TlsFailed:
        return TlsFailed(f"etcd at {self.address} requires TLS; write etcds:// instead of etcd:// in ledger")

    def _exchange(
        self, http: HTTPConnection, path: str, body: bytes | None, headers: dict[str, str], seconds: float
    ) -> Response:
        http.timeout = seconds
        try:
            if http.sock is not None:
                http.sock.settimeout(seconds)
            http.request("GET" if body is None else "POST", path, body, headers)
            with http.getresponse() as response:
                return Response(response.status, self._read(response), response.getheader("Date", ""))
        except BaseException:
            self.close()
            raise

    def _read(self, response: HTTPResponse) -> bytes:
        body, until = bytearray(), time.monotonic() + BODY_SECONDS
        while part := response.read1(READ_BYTES):
            body += part
            if len(body) > RESPONSE_BYTES_MAX:
                raise ResponseTooLarge(
                    f"{self.address} sent a response of more than {RESPONSE_BYTES_MAX >> 20} MiB; "
                    "check that ledger names etcd's client port and a prefix that only meshcron uses"
                )
            if time.monotonic() > until:
                raise TimeoutError
        if response.length:
            raise IncompleteRead(bytes(body), response.length)
        return bytes(body)

    def _explain(self, error: OSError | HTTPException, seconds: float) -> EtcdError:
        if self._interrupted:
            return Unavailable(INTERRUPTED)
        if isinstance(error, TimeoutError):
            return Silent("timed out")
        if isinstance(error, ssl.SSLCertVerificationError):
            return TlsFailed(
                f"the certificate of etcd at {self.address} is not valid: {error.verify_message.rstrip('.')}; "
                "set ledger_ca to the CA that signed it, and use a host name or address that the certificate lists"
            )
        if isinstance(error, HTTPException | ssl.SSLError | ConnectionResetError | BrokenPipeError):
            return self._tls_mismatch(seconds) or Unavailable(
                "closed the connection without an HTTP response", _CHECK_HTTP_PORT
            )
        return Unavailable(str(error.strerror or error).lower())

    def _tls_mismatch(self, seconds: float) -> TlsFailed | None:
        """Find out whether the TLS settings are why the member closed a connection.

        etcd gives no reason in that case, so this takes further connections. They carry no password and no data.
        """
        if not self._settings.url.tls:
            if self._handshake_error(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), seconds) == "CERTIFICATE_VERIFY_FAILED":
                return self.requires_tls()
        elif _CERTIFICATE_ALERT.search(self._handshake_error(self._settings.tls_context(), seconds)):
            problem = (
                f"rejects the certificate {self._settings.cert}" if self._settings.cert else "requires a certificate"
            )
            remedy = "set ledger_cert and ledger_key to a valid client certificate from a CA that etcd trusts"
            return TlsFailed(f"etcd at {self.address} {problem}; {remedy}")
        elif self._serves_plain_http(seconds):
            return TlsFailed(f"etcd at {self.address} does not use TLS; write etcd:// instead of etcds:// in ledger")
        return None

    def _handshake_error(self, context: ssl.SSLContext, seconds: float) -> str:
        """Return OpenSSL's name for the error of a TLS handshake, or ""."""
        try:
            with (
                socket.create_connection((self.address.host, self.address.port), seconds) as plain,
                context.wrap_socket(plain, server_hostname=self.address.host) as secured,
            ):
                secured.recv(1)  # in TLS 1.3, the verdict on the client certificate follows the handshake
        except OSError as error:
            return getattr(error, "reason", None) or ""
        return ""

    def _serves_plain_http(self, seconds: float) -> bool:
        try:
            with closing(HTTPConnection(self.address.host, self.address.port, timeout=seconds)) as http:
                http.request("GET", "/version")
                return http.getresponse().status == HTTPStatus.OK
        except OSError, HTTPException:
            return False
