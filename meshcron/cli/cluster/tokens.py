"""Commands about the keys to the API: token list, add, rm, netrc."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

import click

from meshcron.cli.base import local
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import JOB_FAILED, NOT_FOUND, Failure
from meshcron.cli.base.groups import Group
from meshcron.cli.base.options import filled, with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.domain.model import ROLES

Token = dict[str, Any]
"""A token as the API answers it."""


@click.group(cls=Group)
def token() -> None:
    """Manage the keys to the API.

    viewer looks, operator runs, kills and toggles, editor writes jobs, admin does all.
    """


@token.command("list")
@with_screen
@with_client
def list_(client: Client, screen: Screen) -> None:
    """List the tokens; their secrets are stored nowhere."""
    tokens: list[Token] = client.get(url_path("tokens"))
    screen.result(tokens)
    screen.table(
        ("NAME", "ROLE", "MADE", "EXPIRES", "ID"),
        [
            (
                each["name"],
                each["role"],
                screen.time_cell(each["created_at"]),
                screen.time_cell(each["expires_at"]),
                each["id"],
            )
            for each in tokens
        ],
    )


@token.command()
@click.argument("name", callback=filled)
@click.option("--role", type=click.Choice(ROLES), default="viewer", show_default=True, help="What it may do.")
@click.option("--expires", "expires_in", metavar="TIME", help="How long the token is valid, such as 90d (for ever).")
@with_screen
@with_client
def add(client: Client, screen: Screen, name: str, role: str, expires_in: str | None) -> None:
    """Make a token and print its secret, this once."""
    requested = {"name": name, "role": role, "expires_in": expires_in}
    created: Token = client.call(
        "POST", url_path("tokens"), body={k: v for k, v in requested.items() if v is not None}
    ).value
    if "token" not in created:  # the answer to a repeated request describes the same token, but has no secret
        lost = f'token "{name}" was made but its secret was lost on the way'
        raise Failure(f"{lost}; meshcron token rm {name}, then add it again", JOB_FAILED)
    screen.result(created, created["token"])
    screen.hint(f'token "{name}" ({role}): keep the line above, it is not shown again')


@token.command()
@click.argument("names", metavar="NAME|ID...", nargs=-1, required=True, callback=filled)
@with_screen
@with_client
def rm(client: Client, screen: Screen, names: tuple[str, ...]) -> None:
    """Remove tokens, so that the API refuses them.

    If a name does not exist, the others are still removed, and the exit code is 3.
    """
    removed: list[Token] = []
    missing: list[str] = []
    for name in names:
        found = _find(client.get(url_path("tokens")), name)
        if found is None:
            missing.append(name)
            continue
        removed.append(client.call("DELETE", url_path("tokens", found["id"])).value)
        screen.line(f'removed token "{found["name"]}" ({found["role"]})')
    screen.result(removed)
    if missing:
        named = ", ".join(f'"{name}"' for name in missing)
        raise Failure(f'no token {named}; "meshcron token list" lists them', NOT_FOUND)


def _find(tokens: list[Token], wanted: str) -> Token | None:
    return next((each for each in tokens if wanted in {each["id"], each["name"]}), None)


@token.command()
@with_screen
@with_client
def netrc(client: Client, screen: Screen) -> None:
    """Print the lines for ~/.netrc that let "curl -n" talk to this agent.

    On the agent's own machine there is one line for each of its names.
    """
    endpoint = client.endpoint
    if not endpoint.token:
        raise local.no_token(endpoint)
    record = client.local_agent(endpoint.url)
    names = [name.lower() for name in (record.api_names if record else ()) if len(name.split()) == 1]
    hosts = list(dict.fromkeys([urlsplit(endpoint.url).hostname, *names]))
    screen.result({"machine": hosts[0], "login": "meshcron", "password": endpoint.token, "machines": hosts})
    for host in hosts:
        screen.line(f"machine {host} login meshcron password {endpoint.token}")
