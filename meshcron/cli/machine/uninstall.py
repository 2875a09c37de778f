"""The command uninstall: removes the system service."""

from __future__ import annotations

import shutil
import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path

import click

from meshcron import systemd
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import INTERRUPTED, NO_AGENT, NOT_FOUND, Failure
from meshcron.cli.base.options import naming_outdated_agent, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.cluster.cluster import jobs_losing, warn_of_lost_machine, why_not_ready
from meshcron.cli.machine import bundle, layout, leaving, returned_lines, service, unit
from meshcron.cli.machine.boot import control
from meshcron.files import LOCAL_FILE
from meshcron.formats.messages import REMOVED
lazy from meshcron.daemon.offline import delete_data, quarantine_data_dir


@click.command()
@click.option("--purge", is_flag=True, help="Also delete the data, the key, the configuration and the program.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation before a purge.")
@click.option("--force", is_flag=True, help="Do not contact the cluster: neither leave it nor disable any job.")
@with_screen
def uninstall(screen: Screen, /, purge: bool, yes: bool, force: bool) -> None:
    """Leave the cluster, and remove the system service.

    Lines that meshcron took over from crontabs go back to cron. The last machine does not leave its cluster, so a new
    "meshcron install" continues with its jobs. Data and configuration are kept unless you use --purge.
    """
    service.require_root("uninstall")
    installed = service.installed()
    if not installed and not purge:
        raise Failure("the service is not installed. To delete remaining data, use --purge", NOT_FOUND)
    data = service.data_dir()
    client = _client(data) if installed and not force else None
    home = bundle.find_home(source) if (source := bundle.running()) else None
    if purge and not yes:
        what = f"{data} and {layout.CONFIGURATION}, with all jobs, history and keys on this machine"
        place = home or layout.ENVIRONMENT
        program = f", and the program in {place}" if home or Path(sys.prefix) == place else ""
        _confirm(f"Delete {what}{program}?")
    with redirect_stdout(sys.stderr), layout.changing_files():  # standard output is for the result
        steps = Screen(as_json=False, utc=screen.utc, now_us=screen.now_us)
        with naming_outdated_agent(service.client):
            left = _withdraw(client, steps) if client else False
        if installed:
            _remove_service(steps)
        returned_lines.uncomment(steps)
        if purge:
            _purge(steps, data)
        else:
            _keep(steps, data, left=left)
        _remove_program(steps, home, purge=purge)
    screen.result({"left_cluster": left, "purged": purge, "data_dir": str(data)}, "Uninstalled meshcron.")


def _confirm(question: str) -> None:
    with suppress(click.Abort):
        if click.confirm(question, err=True):
            return
    raise Failure("nothing was changed. To skip the confirmation, add --yes", INTERRUPTED)


def _client(data: Path) -> Client | None:
    """A client of the agent; None if it has never run. Raises Failure if it cannot reach its cluster."""
    if not service.running():
        if not (data / LOCAL_FILE).exists():
            return None
        message = f'the agent is stopped, so it cannot leave its cluster. Start it with "{systemd.command("start")}"'
        raise Failure(f"{message}. {leaving.FORCE}", NO_AGENT)
    client = service.client()
    if (reason := why_not_ready(client)) and REMOVED not in reason:
        raise Failure(f"the agent is not ready, so it cannot leave its cluster: {reason}. {leaving.FORCE}", NO_AGENT)
    return client


def _withdraw(client: Client, screen: Screen) -> bool:
    """Give crontab lines back, and leave the cluster unless this is its last machine. Returns whether it left."""
    if REMOVED in why_not_ready(client):
        return True
    name = client.get(url_path(""))["agent"]["name"]
    last = leaving.is_last(client, name)
    try:
        returned_lines.give_back(client, screen)
    except Failure as failure:
        raise Failure(f"cannot restore the crontabs: {failure}. {leaving.FORCE}", failure.exit_code) from None
    if not last:
        losing = jobs_losing(client, name)
        leaving.leave(client, name)
        screen.line(f"{name} has left its cluster.")
        warn_of_lost_machine(screen, name, losing)
    return not last


def _remove_service(screen: Screen) -> None:
    service.stop()
    for file in layout.COMPLETIONS.values():
        _remove_extra(screen, file)
    if systemd.is_replaced():
        layout.remove(systemd.BOOT_FILE)
        screen.line('Remove the line with "meshcron service start" from the boot task. It no longer starts an agent.')
        return
    service.systemctl("disable", service.NAME)
    text = layout.read_unit()
    if text and (unit.is_edited(text) or unit.agent_arguments(text, {})):
        layout.write(layout.KEPT_UNIT, text, 0o600)
        screen.line(f"Kept your changes to the unit in {layout.KEPT_UNIT}.")
    layout.remove(layout.UNIT)
    service.systemctl("daemon-reload")
    service.reset_failed()


def _remove_extra(screen: Screen, file: Path) -> None:
    with layout.optional("a file was not removed", screen.warning):
        layout.remove(file)


def _keep(screen: Screen, data: Path, *, left: bool) -> None:
    if not left:
        screen.line(f'Kept the data in {data}. "meshcron install" continues with it.')
        return
    screen.line(f'Kept the data in {quarantine_data_dir(data)}. "meshcron install" joins the cluster again.')


def _purge(screen: Screen, data: Path) -> None:
    if data.exists():
        delete_data(data)
    for path in (layout.CONFIGURATION, layout.DROP_INS, *layout.saved_units(), *control.files()):
        layout.remove(path)
    if service.has_systemd():
        service.systemctl("daemon-reload")
    screen.line(f"Deleted {data} and {layout.CONFIGURATION}.")


def _remove_program(screen: Screen, home: Path | None, *, purge: bool) -> None:
    """Delete a checkout's or a bundle's program if asked to purge. Any other belongs to the tool that installed it.

    `home` is the directory of the bundles, if this program is one.
    """
    environment = Path(sys.prefix)
    if purge and layout.LINK.is_symlink() and layout.LINK.resolve().is_relative_to((home or environment).resolve()):
        _remove_extra(screen, layout.LINK)
    if home:
        if purge:
            bundle.remove(home)
        _report_program(screen, home, purge=purge)
        return
    if environment != layout.ENVIRONMENT or layout.from_package():
        screen.line(
            "The program is still installed. Remove it with the tool that installed it, such as apt, pipx or uv."
        )
        return
    if purge:
        shutil.rmtree(environment.resolve())
    _report_program(screen, environment, purge=purge)


def _report_program(screen: Screen, place: Path, *, purge: bool) -> None:
    kept = f'The program is still installed in {place}. "meshcron uninstall --purge" deletes it and the data.'
    screen.line(f"Deleted the program in {place}." if purge else kept)
