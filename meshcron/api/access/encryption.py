"""Refuses plain HTTP from other machines, so that no client is ever set up to send its token in clear text."""

from __future__ import annotations

from tornado.httputil import HTTPServerRequest

from meshcron.errors import TlsRequired

PROXY_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto")
"""A browser behind a proxy is not redirected. The proxy would pass the new request on in plain HTTP again."""

ALLOW_PLAIN = "To allow plain HTTP, add the address of a reverse proxy to the agent's proxy setting, or set trust_lan"


def refusal(request: HTTPServerRequest, *, has_certificate: bool) -> TlsRequired:
    """The response to a plain request from another machine. For a browser, it is a redirect."""
    why = "this agent does not accept plain HTTP from other machines"
    if not has_certificate:
        return TlsRequired(f"{why}, and could not create its certificate", 'run "meshcron doctor" on its machine')
    has_port = request.host.rpartition(":")[2].isdecimal()
    base, headers = f"https://{request.host}{'' if has_port else ':80'}", request.headers
    hint = f'use {base}, and trust the certificate that "meshcron certificate" prints on its machine. {ALLOW_PLAIN}'
    if "Authorization" in headers:
        return TlsRequired(f"{why}; replace the token, because it was sent unencrypted", hint)
    is_browser = request.method in {"GET", "HEAD"} and "text/html" in headers.get("Accept", "")
    is_direct = (request.uri or "").startswith("/") and not any(name in headers for name in PROXY_HEADERS)
    return TlsRequired(why, hint, f"{base}{request.uri}" if is_browser and is_direct else "")
