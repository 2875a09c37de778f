"""The command that opens the web page."""

from __future__ import annotations

import os
import shlex
import socket
import webbrowser
from http import HTTPStatus
from urllib.parse import urlsplit

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NOT_ALLOWED, NOT_FOUND, ApiFailure, Failure
from meshcron.cli.base.local import LOOPBACK_HOSTS
from meshcron.cli.base.options import with_client, with_screen
from meshcron.cli.base.screen import Screen

SCREEN_VARIABLES = ("DISPLAY", "WAYLAND_DISPLAY")
"""The variables that are set if there is a screen for a browser."""


@click.command()
@click.option("--open/--no-open", "opens", default=None, help="Open a browser, or print the link only.")
@with_screen
@with_client
def ui(client: Client, screen: Screen, opens: bool | None) -> None:
    """Open the web page, signed in with your token.

    The link signs in whoever opens it first, within a minute. Without a screen it is only printed.
    """
    try:
        response = client.call("POST", url_path("login-links"), wait_for_leader=False).value
    except ApiFailure as error:
        if error.status == HTTPStatus.FORBIDDEN:
            message = "the token of this machine opens no page, because the machine only runs jobs"
            remedy = 'run "meshcron ui" on another machine, or give a token with --token-file or MESHCRON_TOKEN'
            raise Failure(f"{message}; {remedy}", NOT_ALLOWED) from None
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        message = f"the agent at {client.endpoint.url} has no web page; upgrade meshcron on its machine"
        raise Failure(message, NOT_FOUND) from None
    direct = client.endpoint.url + response["path"]
    page = response.get("page_url") if client.local_agent(client.endpoint.url) else None
    url = page + response["path"] if page else direct
    value = {"url": url, "valid_seconds": response["valid_seconds"]}
    screen.result(value, lambda: _show_link(screen, url, direct, opens))


def _show_link(screen: Screen, url: str, direct: str, opens: bool | None) -> None:
    """Print `url`. Open `direct`, the link at the agent's own address, if there is a browser."""
    screen.line(url)
    if opens is None:
        opens = any(os.environ.get(name) for name in SCREEN_VARIABLES) and not os.environ.get("SSH_CONNECTION")
    if opens and webbrowser.open(direct):
        return
    place = urlsplit(url)
    if place.hostname in LOOPBACK_HOSTS:
        host = f"[{place.hostname}]" if ":" in str(place.hostname) else place.hostname
        tunnel = f"ssh -L {place.port}:{host}:{place.port} {shlex.quote(socket.gethostname())}"
        screen.note(f"this link works on this machine only. From another one, first: {tunnel}")
