"""The commands `up` and `recover`. Their options are generated from the keys in config.py."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import click

from meshcron import config_loader, systemd
from meshcron.cli.base.failures import USAGE, Failure, from_error
from meshcron.cli.base.long_help import FlatLongHelp
from meshcron.cli.base.options import with_screen
from meshcron.cli.cluster import shipped
from meshcron.config import ETCD_KEYS, KEYS, Config, Key
from meshcron.domain.model import LedgerKind
from meshcron.errors import MeshcronError, WrongConfiguration
lazy from meshcron.cli.base.screen import Screen
lazy from meshcron.daemon import offline
lazy from meshcron.daemon.main import run

RECOVER_KEYS = [*"config data_dir name key_file join no_mdns mdns_interface log_level log_format".split(), *ETCD_KEYS]
"""The keys that an offline recovery reads: the data directory, discovery, logging, and etcd."""

EXAMPLES = """\
meshcron up                                  # run an agent in the foreground
MESHCRON_KEY=KEY meshcron up --tag role=db   # join the cluster with this key
meshcron up --http 0.0.0.0:8080              # open the API to the network
"""

COMMON = {
    "--http": f"API and web UI address (default: {KEYS['http'].written_default}).",
    "--name": "Name of this machine (default: the host name).",
    "--tag": "Tag by which jobs select this machine (repeatable).",
    "--key-file": "File with the key of the cluster to join.",
    "--join": "A machine to join, for networks without multicast.",
    "--sometimes-offline": "This machine is often offline, like a laptop.",
    "--data-dir": "Data directory.",
    "--config": "Configuration file.",
}
"""The options that the help of `up` shows on a terminal."""


def option(key: Key) -> click.Option:
    """The flag of one key. The loader gets the value as typed, and parses it like a value from a file."""
    default = key.written_default
    shown = f"{key.help} (repeatable)" if key.repeatable else key.help
    if default and not key.switch:
        shown += f" [default: {default}]"
    if key.switch:
        return click.Option([key.flag, key.name], is_flag=True, default=None, help=shown)
    return click.Option([key.flag, key.name], metavar=key.metavar, multiple=key.repeatable, help=shown)


def load(flags: dict[str, Any]) -> Config:
    """The configuration of this command line. Raises InvalidRequest, StartRefused."""
    return config_loader.load(flags, os.environ, config_loader.config_files(flags, os.environ))


def _with_keys(command: click.Command, keys: Iterable[Key]) -> click.Command:
    command.params.extend(option(key) for key in keys)
    return command


@click.command(
    cls=FlatLongHelp,
    examples=EXAMPLES,
    common=COMMON,
    epilog="Options are also configuration keys (gate_port) and environment variables (MESHCRON_GATE_PORT).",
)
@click.option("--print-unit", is_flag=True, help="Print a systemd unit for this command line, and exit.")
@click.option("--print-config", is_flag=True, help="Print the default configuration file, and exit.")
@click.pass_context
def up(ctx: click.Context, /, print_unit: bool, print_config: bool, **flags: Any) -> None:
    """Start an agent on this machine, in the foreground.

    Without a cluster key or --join, the first start generates a key and creates a new cluster. SIGTERM stops the agent
    gracefully, and a second SIGTERM stops it immediately. SIGHUP reloads the configuration.
    """
    if print_config:
        click.echo(shipped.configuration(), nl=False)
        return
    with _without_restart(MeshcronError):
        settings = load(flags)
    if print_unit:
        click.echo(shipped.unit(flags), nl=False)
        return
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
@click.option("--salvage", is_flag=True, help="Quarantine damaged files, and keep the intact data.")
@click.option(
    "--to", type=click.Choice(["embedded", "etcd"]), help="The ledger to continue on. [default: as configured]"
)
@click.option("--without-etcd", is_flag=True, help="With --to embedded: etcd is permanently lost, do not contact it.")
@click.option("--rejoin", is_flag=True, help="After a rollback of the only voter: continue with its older data.")
@with_screen
def recover(
    screen: Screen, /, salvage: bool, to: LedgerKind | None, without_etcd: bool, rejoin: bool, **flags: Any
) -> None:
    """Recover a cluster, or move it to or from etcd.

    Stop this machine's agent first. Without --salvage, this machine becomes the only voter. Use this if most voters are
    permanently lost, or on a copy of a data directory if the whole cluster is lost. The command contacts the other
    machines, and refuses if they can elect a leader or have newer data. Nothing is deleted: damaged files are
    quarantined, and runs with an unknown result are recorded as lost.

    After a rollback of the only voter, run this on the machine that has kept the newer data. Its agent may be running.
    The cluster then continues with that data.

    With the `ledger` setting, the cluster continues on etcd from this machine's data, or from etcd's if the data
    directory is empty. Use this to move to etcd, and after etcd was restored. --to embedded moves the cluster back.
    """
    settings = load(flags)
    if salvage and (to or without_etcd):
        raise Failure("--salvage only repairs the database; run it alone, and then the command with --to", USAGE)
    if rejoin and (salvage or to or without_etcd):
        raise Failure("--rejoin takes no other action; run it alone", USAGE)
    if without_etcd and to != "embedded":
        raise Failure("--without-etcd needs --to embedded; to continue on a new etcd, name it in --ledger", USAGE)
    if to == "etcd" and settings.ledger is None:
        raise Failure('--to etcd needs the setting "ledger"; add it to the configuration of all replicas', USAGE)
    if salvage or rejoin:
        report = offline.salvage(settings) if salvage else offline.rejoin(settings)
    else:
        report = offline.recover(settings, to, without_etcd=without_etcd)
    screen.result({"report": report.splitlines()}, lambda: click.echo(report))


_with_keys(up, KEYS.values())
_with_keys(recover, (KEYS[name] for name in RECOVER_KEYS))
