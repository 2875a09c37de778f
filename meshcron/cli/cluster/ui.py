"""The command `ui`."""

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
"""The variables that are set in a graphical session."""


@click.command()
@click.option("--open/--no-open", "opens", default=None, help="Open a browser, or only print the link.")
@with_screen
@with_client
def ui(client: Client, screen: Screen, opens: bool | None) -> None:
    """Open the web UI, signed in with your token.

    The link works once, within one minute. Without a display, it is only printed.
    """
    try:
        response = client.call("POST", url_path("login-links"), wait_for_leader=False).value
    except ApiFailure as error:
        if error.status == HTTPStatus.FORBIDDEN:
            message = "this machine only runs jobs, so its token cannot sign in to the web UI"
            remedy = 'run "meshcron ui" on another machine, or pass a token with --token-file or MESHCRON_TOKEN'
            raise Failure(f"{message}; {remedy}", NOT_ALLOWED) from None
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        message = f"the agent at {client.endpoint.url} has no web UI; upgrade meshcron on its machine"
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
        screen.note(f"This link works only on this machine. From another machine, first run: {tunnel}")
