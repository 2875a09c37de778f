"""The command `restore`: shows the plan, asks, restores a backup, and starts the installed service."""

from __future__ import annotations

import os
import shlex
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import click

from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.base.options import with_screen
from meshcron.cli.base.screen import Screen, progress
from meshcron.cli.cluster.agent import load, option
from meshcron.cli.cluster.backup import read_passphrase
from meshcron.cli.machine import service
from meshcron.config import ETCD_KEYS, KEYS, Config
from meshcron.domain.backups import RestorePlan
from meshcron.formats.backup import BadBackup
from meshcron.net.keys import read_key
from meshcron.text.times import instant_text
lazy from meshcron.daemon.offline import begin_restore

SEARCH_KEYS = ("join", "no_mdns", "mdns_interface")
RESTORE_KEYS = ("config", "data_dir", *SEARCH_KEYS, *ETCD_KEYS)
"""The configuration keys that say where the data goes, and where to look for the old cluster."""

COUNTED = ("jobs", "records", "secrets", "receivers", "calendars", "tokens")

TOKENS_WARNING = 'tokens that were revoked after the backup work again; check "meshcron token list"'


@click.command()
@click.argument("file", metavar="FILE", type=click.Path(path_type=Path))
@click.option("--passphrase-file", metavar="FILE", help="The passphrase of the backup.")
@click.option("--key-file", metavar="FILE", type=click.Path(path_type=Path), help="The cluster key of the backup.")
@click.option(
    "--as-new-cluster", is_flag=True, help="Test the backup in a separate, paused cluster without notifications."
)
@click.option("--yes", "-y", is_flag=True, help="Do not ask. Required without a terminal.")
@with_screen
def restore(
    screen: Screen,
    /,
    file: Path,
    passphrase_file: str | None,
    key_file: Path | None,
    as_new_cluster: bool,
    yes: bool,
    **flags: Any,
) -> None:
    """Restore a lost cluster on this machine from a backup.

    Stop this machine's agent first. The command checks the file, shows a plan, and refuses while the old cluster runs.
    Existing data is moved to a subdirectory, not deleted. If the service is installed, the command starts it.
    """
    settings = _settings(flags)
    passphrase = None if passphrase_file is None else read_passphrase(passphrase_file)
    key = None if key_file is None else read_key(key_file)
    try:
        with _opened(file) as stream, closing(begin_restore(settings, stream, as_new_cluster=as_new_cluster)) as work:
            with progress("Checking the backup, and looking for the old cluster"):
                plan = work.plan(key, passphrase)
            _show(screen, plan, settings, as_new_cluster=as_new_cluster)
            if not yes:
                _confirm()
            with progress("Restoring") as report:
                previous = work.apply(lambda rows: report(f"Restoring: {rows:,} rows"))
    except BadBackup as error:
        raise Failure(f"{file}: {error}. Nothing was changed", JOB_FAILED) from None
    screen.line(f"Restored the backup into {settings.data_dir}.")
    if previous:
        screen.line(f"The previous data is in {previous}.")
    started = _start(screen, settings)
    counts = {name: plan.counts.get(name, 0) for name in COUNTED}
    details = {"taken_at": instant_text(plan.taken_wall_us), "fingerprint": work.fingerprint, "started": started}
    screen.result(details | counts | {"data_dir": str(settings.data_dir), "set_aside": previous and str(previous)})
    if as_new_cluster:
        screen.line('The cluster is paused and sends no notifications until "meshcron resume".')


def _settings(flags: dict[str, Any]) -> Config:
    """The configuration of the agent that will run the restored cluster. The service's unit may have its own flags."""
    given = load(flags)
    names_a_place = any(flags[name] or KEYS[name].variable in os.environ for name in ("config", "data_dir"))
    if not service.manages(given.data_dir) and (names_a_place or os.geteuid() != 0 or not service.installed()):
        return given
    own = {name: getattr(given, name) for name in SEARCH_KEYS if flags[name]}
    if flags["ledger"] and given.ledger != service.settings().ledger:
        raise Failure('the service has another ledger; change it with "meshcron config set ledger" first', USAGE)
    return replace(service.settings(), **own)


def _opened(file: Path) -> BinaryIO:
    try:
        if not file.exists() or file.is_file():
            return file.open("rb")
    except OSError as error:
        raise Failure(f"{file}: cannot be read ({error.strerror}); check the path and its permissions", USAGE) from None
    if file.is_dir():
        remedy = f'for a copied data directory, run "meshcron recover --data-dir {shlex.quote(str(file))}"'
        raise Failure(f"{file}: is a directory; {remedy}", USAGE)
    raise Failure(f"{file}: is not a regular file; save the backup in a file first", USAGE)


def _show(screen: Screen, plan: RestorePlan, settings: Config, *, as_new_cluster: bool) -> None:
    show = screen.note if screen.as_json else screen.line
    show(f"Backup of cluster {plan.cluster[:12]}, taken on {plan.taken_on} at {screen.moment(plan.taken_wall_us)}")
    show("  " + ", ".join(f"{name}: {plan.counts.get(name, 0):,}" for name in COUNTED))
    show("Plan:")
    if plan.replaces_data:
        show(f"  - Move the current data in {settings.data_dir} to a subdirectory.")
    if as_new_cluster:
        show(f"  - Create a new cluster in {settings.data_dir}, with a new key and no other machines.")
        show('  - Pause it, and send no notifications until "meshcron resume".')
    else:
        show(f"  - Restore the cluster into {settings.data_dir}, with the key {plan.fingerprint} and one voter.")
        show(f"  - Remove the old machines: {', '.join(plan.removed)}. None responded. They must be off.")
        if plan.kept:
            show(f"  - Keep the workers: {', '.join(plan.kept)}.")
    if others := ", ".join(name for name in plan.removed if name != settings.name):
        if plan.is_succession:
            show(f"  - Move the jobs of {others} to this machine.")
        else:
            show(f'  - Run no job of {others} until a machine has that name, or you use "meshcron members reassign".')
    if plan.new_key_file:
        show(f"  - Save the cluster key in {plan.new_key_file}.")
    if plan.etcd:
        show(f"  - Write the cluster to {plan.etcd} when the agent starts.")
    elif plan.leaves_etcd:
        show("  - Use the embedded log. The backup's cluster ran on etcd: no agent may start on its old prefix.")
    show('  - Record unfinished runs, and all runs due since the backup, as "lost: recovered". They do not run again.')
    screen.warning(TOKENS_WARNING)


def _confirm() -> None:
    if sys.stdin is None or not sys.stdin.isatty():
        raise Failure("nothing was changed: without a terminal, confirm the plan with --yes", USAGE)
    if not click.confirm("Restore?", err=True):
        raise Failure("nothing was changed", JOB_FAILED)


def _start(screen: Screen, settings: Config) -> bool:
    """Start the service if it uses the restored directory. Otherwise say how to start the agent."""
    show = screen.note if screen.as_json else screen.line
    if not service.manages(settings.data_dir):
        more = " the same ledger and key settings" if settings.ledger else ""
        config = ["--config", str(settings.config)] if settings.config else []
        command = shlex.join(["meshcron", "up", *config, "--data-dir", str(settings.data_dir)])
        show(f"Start the agent with{more}: {command}")
        return False
    try:
        with progress("Starting the service") as report:
            service.start()
            service.wait_until_ready(report=report)
    except Failure as failure:
        raise Failure(f"the backup is restored, but {failure}", failure.exit_code) from None
    show("The service is running and ready.")
    return True


restore.params.extend(option(KEYS[name]) for name in RESTORE_KEYS)
