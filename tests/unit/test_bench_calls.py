"""`scripts/bench calls` has a call for every route, page, command and script, or a reason why it has none."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import Path

import click
from tornado.web import RequestHandler

from meshcron.api import routes as api_routes
from meshcron.api.base.router import Router
from meshcron.cli.root import root
from meshcron.web import routes as web_routes
from tests.bench.call_table import CALLS, UNTIMED, Call

ROOT = Path(__file__).parents[2]
ROUTES = (*api_routes.ROUTES, *web_routes.ROUTES)
METHODS = ("get", "post", "put", "patch", "delete")


def commands(command: click.Command = root, name: str = "meshcron") -> Iterator[str]:
    if not isinstance(command, click.Group):
        yield name
        return
    context = click.Context(command)
    for child in command.list_commands(context):
        yield from commands(command.get_command(context, child), f"{name} {child}")


def interfaces() -> set[str]:
    requests = {
        f"{method.upper()} {route.path}"
        for route in ROUTES
        for method in METHODS
        if getattr(route.handler, method) is not getattr(RequestHandler, method)
    }
    installed = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["data-files"]
    scripts = {f"scripts/{path.name}" for pattern in installed["share/meshcron/scripts"] for path in ROOT.glob(pattern)}
    return requests | set(commands()) | scripts


def interface_of(call: Call, known: set[str], router: Router) -> str:
    words = call.line.split()
    if words[0].lower() in METHODS:
        return f"{words[0]} {router.find(words[1].partition('?')[0]).handler}"
    return next(name for count in (3, 2, 1) if (name := " ".join(words[:count])) in known)


def test_every_interface_has_either_a_call_or_a_reason() -> None:
    known = interfaces()
    router = Router(route._replace(handler=route.path) for route in ROUTES)  # several paths share a handler
    timed = {interface_of(call, known, router) for call in CALLS}
    untimed = {name for names in UNTIMED.values() for name in names}
    assert known - timed == untimed, "update tests/bench/call_table.py"
    assert timed <= known


def test_the_names_of_calls_are_unique() -> None:
    assert len({call.name for call in CALLS}) == len(CALLS)
