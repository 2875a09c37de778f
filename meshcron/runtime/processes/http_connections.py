"""Opens the connections of an http job, with that job's proxies and TLS settings."""

import socket
import ssl
from collections.abc import Callable, Mapping
from functools import cache, partial
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from urllib.request import (  # type: ignore[attr-defined]  # the stubs lack proxy_bypass_environment
    AbstractHTTPHandler,
    OpenerDirector,
    ProxyHandler,
    Request,
    UnknownHandler,
    proxy_bypass_environment,
)

from meshcron.runtime.processes.http_context import RequestContext
from meshcron.runtime.processes.http_variables import filled
from meshcron.tls import client_context

PROXY_SUFFIX = "_proxy"


def opener_of(config: Mapping[str, str], context: RequestContext) -> OpenerDirector:
    """Build the urllib opener. It honors `https_proxy` in the job's environment, and does not follow redirects.

    Loading the CAs costs far more than a request, so plain HTTP does that only if it gets to need TLS. Raises OSError
    if the job's certificates cannot be read.
    """
    tls = cache(lambda: _tls_of(config, context))
    if not filled(config["url"], context.env).startswith("http://") or _has_files(config):
        tls()  # before the start barrier
    opener = OpenerDirector()
    for handler in (_Proxies(context.env), _Connector(context, tls), UnknownHandler()):
        opener.add_handler(handler)
    return opener


def _has_files(config: Mapping[str, str]) -> bool:
    return any(key.endswith("File") for key in config)


def _tls_of(config: Mapping[str, str], context: RequestContext) -> ssl.SSLContext:
    """Return the system's TLS context, or a new one if the job has any TLS setting."""
    skips_verification = config.get("tlsNoVerifyPeer", "").lower() in {"true", "1", "t"}
    if _has_files(config):
        tls = client_context(ca_file=filled(config.get("tlsRootCAsFile", ""), context.env))
    elif skips_verification:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # it needs no CAs
    else:
        return context.load_system_tls()
    if skips_verification:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if certificate := config.get("tlsCertificateFile"):
        key = config.get("tlsCertificateKeyFile", "")
        tls.load_cert_chain(filled(certificate, context.env), filled(key, context.env) or None)
    return tls


class _Proxies(ProxyHandler):
    """Takes `https_proxy` and the like from a job's variables. urllib would take them from the process."""

    def __init__(self, env: Mapping[str, str]) -> None:
        self._urls: dict[str, str] = {}
        names = [name for name in env if name.lower().endswith(PROXY_SUFFIX)]
        for name in sorted(names, key=lambda name: name.endswith(PROXY_SUFFIX)):  # lower case wins, even if empty
            scheme = name.lower().removesuffix(PROXY_SUFFIX)
            if env[name]:
                self._urls[scheme] = env[name]
            else:
                self._urls.pop(scheme, None)
        super().__init__(self._urls)

    def proxy_open(self, request: Request, proxy: str, scheme: str) -> object:
        """Use the proxy, unless `no_proxy` names the host."""
        if request.host and proxy_bypass_environment(request.host, self._urls):
            return None
        return super().proxy_open(request, proxy, scheme)


class _Connection(HTTPConnection):
    """Reports its socket as soon as that is connected, so before a proxy's tunnel and before a TLS handshake."""

    context: RequestContext
    _socket: socket.socket | None = None

    @property
    def sock(self) -> socket.socket | None:
        return self._socket

    @sock.setter
    def sock(self, connection: socket.socket | None) -> None:
        self._socket = connection
        if connection and not isinstance(connection, ssl.SSLSocket):
            self.context.on_connection(connection)


class _TlsConnection(_Connection, HTTPSConnection):
    """The same for HTTPS."""


class _Connector(AbstractHTTPHandler):
    """The handler of both schemes. urllib finds its methods by their names."""

    http_request = https_request = AbstractHTTPHandler.do_request_

    def __init__(self, context: RequestContext, tls: Callable[[], ssl.SSLContext]) -> None:
        super().__init__()
        self._context = context
        self._tls = tls

    def http_open(self, request: Request) -> HTTPResponse:
        return self.do_open(partial(self._create_connection, False), request)

    def https_open(self, request: Request) -> HTTPResponse:
        return self.do_open(partial(self._create_connection, True), request)

    def _create_connection(self, has_tls: bool, host: str, timeout: float | None) -> HTTPConnection:
        connection = (
            _TlsConnection(host, timeout=timeout, context=self._tls())
            if has_tls
            else _Connection(host, timeout=timeout)
        )
        connection.context = self._context
        return connection
