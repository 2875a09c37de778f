"""Commands that are the agent itself: up, recover. Their options are config.py's table of keys."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import click

from meshcron import config, systemd
from meshcron.cli.base.failures import Failure, from_error
from meshcron.cli.base.options import with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.cluster import shipped
from meshcron.config import KEYS, Config, Key
from meshcron.errors import MeshcronError, WrongConfiguration

RECOVER_KEYS = "config data_dir name key_file join no_mdns mdns_interface log_level log_format".split()
"""The keys that an offline recovery reads: the place of the data, the agents to ask, and the form of the log."""


def option(key: Key) -> click.Option:
    """The flag of one key. config.py gets the value as typed, and parses it like a value from a file."""
    default = key.written_default
    shown = f"{key.help} (repeatable)" if key.repeatable else key.help
    if default and not key.switch:
        shown += f" [default: {default}]"
    if key.switch:
        return click.Option([key.flag, key.name], is_flag=True, default=None, help=shown)
    return click.Option([key.flag, key.name], metavar=key.metavar, multiple=key.repeatable, help=shown)


def load(flags: dict[str, Any]) -> Config:
    """The configuration of this command line. Raises InvalidRequest, StartRefused."""
    return config.load(flags, os.environ, config.config_files(flags, os.environ))


def _with_keys(command: click.Command, keys: Iterable[Key]) -> click.Command:
    command.params.extend(option(key) for key in keys)
    return command


@click.command(epilog="Each flag is also a key of the file (with _ for -) and a variable (MESHCRON_GATE_PORT).")
@click.option("--print-unit", is_flag=True, help="Print a systemd unit with this command line, and start nothing.")
@click.option("--print-config", is_flag=True, help="Print the configuration file with all defaults, and start nothing.")
@click.pass_context
def up(ctx: click.Context, /, print_unit: bool, print_config: bool, **flags: Any) -> None:
    """Start an agent on this machine and stay in the foreground.

    Without a key and without --join a first start makes a key, forms a cluster of one, and prints the line that a
    second machine types. TERM ends it gracefully, a second TERM at once; HUP reads the tags again.
    """
    if print_config:
        click.echo(shipped.configuration(), nl=False)
        return
    with _without_restart(MeshcronError):
        settings = load(flags)
    if print_unit:
        click.echo(shipped.unit(flags), nl=False)
        return
    from meshcron.main import run  # noqa: PLC0415 - brings in all of the agent, which --help must not wait for

    with _without_restart(WrongConfiguration):
        ctx.exit(run(settings, lambda: load(flags)))


@contextmanager
def _without_restart(errors: type[MeshcronError]) -> Iterator[None]:
    """In a unit with `Type=notify`, exit after these errors with the code that prevents a restart."""
    try:
        yield
    except errors as error:
        if not systemd.waits_for_start():
            raise
        raise Failure(str(from_error(error)), systemd.EXIT_CONFIGURATION) from None


@click.command()
@click.option("--salvage", is_flag=True, help="Set damaged files aside and keep the intact data.")
@with_screen
def recover(screen: Screen, /, salvage: bool, **flags: Any) -> None:
    """Bring back a cluster without its majority, or an agent with a damaged database.

    Stop this machine's agent first. Without --salvage, this agent becomes the only voter. Use that when most voters
    are gone for good. The command asks the other agents, and refuses if they can elect a leader or have newer data.
    It also accepts a copy of a data directory, if the whole cluster is gone.
    Nothing is deleted: damaged files are set aside, and what may be missing is recorded as lost.
    """
    settings = load(flags)
    from meshcron.main import recover as recover_cluster  # noqa: PLC0415 - as in `up`
    from meshcron.main import salvage as salvage_files  # noqa: PLC0415 - as in `up`

    report = salvage_files(settings) if salvage else recover_cluster(settings)
    screen.result({"report": report.splitlines()}, lambda: click.echo(report))


_with_keys(up, KEYS.values())
_with_keys(recover, (KEYS[name] for name in RECOVER_KEYS))
