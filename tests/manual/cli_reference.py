"""Generates the tables of commands in docs/reference/cli.md."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click

from meshcron.cli.root import SECTIONS, root

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "cli.md"
START = "<!-- Generated: scripts/manual -->\n"
END = "<!-- End of the generated part -->\n"


def commands(name: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    """A command and its subcommands, without groups that do nothing themselves."""
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield name, command
    if isinstance(command, click.Group):
        for subname, subcommand in command.commands.items():
            yield from commands(f"{name} {subname}", subcommand)


def row(name: str, command: click.Command) -> str:
    context = click.Context(command)
    arguments = [one.make_metavar(context) for one in command.params if isinstance(one, click.Argument)]
    cells = (f"`{' '.join([name, *arguments])}`", command.get_short_help_str(200))
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def reference() -> str:
    """One table for each section of `meshcron --help`."""
    lines = []
    for title, entries in SECTIONS.items():
        lines += ["", f"### {title}", "", "| command | description |", "|---|---|"]
        lines += [row(*one) for name in entries for one in commands(name, root.get_command(click.Context(root), name))]
    return "\n".join(lines) + "\n\n"


def page() -> str:
    """The page with up-to-date tables."""
    text = PAGE.read_text(encoding="utf-8")
    return text[: text.index(START)] + START + reference() + text[text.index(END) :]
