"""The command `ui`."""

from __future__ import annotations

import io
import os
import shlex
import socket
import sys
import webbrowser
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import click
import segno

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.client_only import refusal
from meshcron.cli.base.failures import NOT_ALLOWED, ApiFailure, Failure
from meshcron.cli.base.local import LOOPBACK_HOSTS, AgentRecord
from meshcron.cli.base.options import with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.machine.live_config import agent_of
from meshcron.cli.page import sharing
from meshcron.domain.constants import ROLES

SCREEN_VARIABLES = ("DISPLAY", "WAYLAND_DISPLAY")
"""The variables that are set in a graphical session on Linux."""


@click.command()
@click.option("--open/--no-open", "opens", default=None, help="Open a browser, or only print the link.")
@click.option("--share", is_flag=True, help="Serve the page to the network, and print a link with its QR code.")
@click.option("--role", type=click.Choice(ROLES), help="With --share: role of the link (default: operator).")
@click.option("--listen", metavar="ADDR:PORT", help="With --share: listen address (default: 0.0.0.0:8443).")
@click.option("--plain/--tls", default=None, help="With --share: use plain HTTP, for a VPN, or return to TLS.")
@click.option("--unshare", is_flag=True, help="Stop serving the page to the network.")
@with_screen
@with_client
def ui(
    client: Client,
    screen: Screen,
    *,
    opens: bool | None,
    share: bool,
    role: str | None,
    listen: str | None,
    plain: bool | None,
    unshare: bool,
) -> None:
    """Open the web UI, signed in with your token.

    The link works once, within one minute. Without a display, it is only printed. The link of --share is for a phone or
    another computer, and works once, within ten minutes.
    """
    if not share and (role, listen, plain) != (None, None, None):
        raise click.UsageError("--role, --listen, --plain and --tls require --share", click.get_current_context())
    if share + unshare + bool(opens) > 1:
        raise click.UsageError("use only one of --open, --share and --unshare", click.get_current_context())
    if sys.platform != "linux" and (share or unshare):
        raise refusal("ui --share" if share else "ui --unshare")
    if share:
        _share(client, screen, role or "operator", listen, plain)
    elif unshare:
        _unshare(client, screen)
    else:
        response = _link(client)
        direct = client.endpoint.url + response["path"]
        agent = client.local_agent(client.endpoint.url)
        page = response.get("page_url") if agent else None
        url = page + response["path"] if page else direct
        value = {"url": url, "valid_seconds": response["valid_seconds"]}
        screen.result(value, lambda: _show_link(screen, url, direct, opens))
        if agent and _has_own_certificate(agent, url):
            screen.hint('If the browser warns about the certificate, "meshcron certificate" prints its fingerprint.')


def _has_own_certificate(agent: AgentRecord, url: str) -> bool:
    """Whether a link leads to the agent's own certificate, instead of `tls_cert` or that of a proxy."""
    link = urlsplit(url)
    return link.scheme == "https" and link.port == urlsplit(agent.url).port and not agent.tls_sha256


def _link(client: Client) -> Any:
    try:
        return client.call("POST", url_path("login-links"), wait_for_leader=False).value
    except ApiFailure as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        message = "the token of a worker, of certain jobs or of a Unix user cannot sign in to the web UI"
        remedy = 'run "meshcron ui" as root on a voter, or pass a token with a role in --token-file or MESHCRON_TOKEN'
        raise Failure(f"{message}; {remedy}", NOT_ALLOWED) from None


def _share(client: Client, screen: Screen, role: str, listen: str | None, plain: bool | None) -> None:
    """The link is created before the port opens, so that a refusal changes nothing."""
    agent = agent_of(client)
    changes = sharing.checked_changes(agent, listen, plain)
    link = client.call("POST", url_path("login-links"), body={"role": role}, wait_for_leader=False).value
    role = link["role"]  # what the agent has granted
    listener = sharing.open_listener(agent, changes)
    url, fingerprint = listener["url"] + link["path"], bytes.fromhex(listener["sha256"]).hex(":").upper()
    screen.result({"url": url, "valid_seconds": link["valid_seconds"], "role": role, "fingerprint": fingerprint}, url)
    if not screen.as_json:
        _show_qr_code(url)
    screen.hint(f"The link signs in one device with the role {role}, within {link['valid_seconds'] // 60} minutes.")
    if fingerprint:
        screen.hint("The browser warns if it does not know the certificate. Continue if its SHA-256 fingerprint is:")
        screen.hint(fingerprint)
    else:
        screen.warning("the page is not encrypted; outside a VPN, use: meshcron ui --share --tls")
    screen.hint(f"The page stays at {listener['url']} until you run: meshcron ui --unshare")


def _unshare(client: Client, screen: Screen) -> None:
    was_shared = sharing.close_listener(agent_of(client))
    screen.result({"shared": False}, "The page is no longer shared." if was_shared else "The page is not shared.")
    if was_shared:
        screen.hint("Devices stay signed in until they expire, or you revoke them in Settings.")


def _show_qr_code(url: str) -> None:
    """Draw it on stderr, so that stdout has only the link. A terminal without block characters gets none."""
    drawing = io.StringIO()
    segno.make_qr(url, error="L").terminal(drawing, compact=True, border=2)
    with suppress(UnicodeEncodeError):
        drawing.getvalue().encode(sys.stderr.encoding)
        for line in drawing.getvalue().splitlines():
            click.secho(line, err=True, fg="bright_white", bg="black")  # segno draws the light modules


def _show_link(screen: Screen, url: str, direct: str, opens: bool | None) -> None:
    """Print `url`. Open `direct`, the link at the agent's own address, if there is a browser."""
    screen.line(url)
    if opens is None:
        has_display = sys.platform in {"win32", "darwin"} or any(os.environ.get(name) for name in SCREEN_VARIABLES)
        opens = has_display and not os.environ.get("SSH_CONNECTION")
    if opens and webbrowser.open(direct):
        return
    place = urlsplit(url)
    if sys.platform == "linux" and place.hostname in LOOPBACK_HOSTS:
        host = f"[{place.hostname}]" if ":" in str(place.hostname) else place.hostname
        tunnel = f"ssh -L {place.port}:{host}:{place.port} {shlex.quote(socket.gethostname())}"
        screen.note(f"This link works only on this machine. From another machine, first run: {tunnel}")
