"""The command install: sets this program up as the system service, or upgrades the service to it."""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Sequence

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.base.options import with_screen
from meshcron.cli.base.screen import Screen, progress
from meshcron.cli.machine import join, layout, service, unit
from meshcron.version import version


@click.command()
@click.option("--invite", metavar="CODE", help='Join the cluster of "meshcron invite" (- reads standard input).')
@click.option("--no-start", is_flag=True, help="Enable the service, but do not start or restart it.")
@click.option("--replace-unit", is_flag=True, help="Replace a unit that was edited. A copy is kept.")
@with_screen
def install(screen: Screen, /, invite: str | None, no_start: bool, replace_unit: bool) -> None:
    """Install or upgrade the system service, and start it.

    Needs root and systemd. Writes the unit and the shell completion, links the command into /usr/local/bin, and waits
    until the agent is ready. Data and configuration are kept, and running jobs continue.
    """
    if invite is not None and no_start:
        raise Failure('--invite starts the agent; after --no-start, run "meshcron join CODE" instead', USAGE)
    code = None if invite is None else join.read_code(invite)
    _check_machine(no_start=no_start)
    program = layout.program()
    service.settings()  # a wrong configuration must not stop an agent that runs
    _set_up(screen, program, replace_unit=replace_unit)
    if code is not None:
        _report(screen, join.join_with_service(code))
        return
    service.systemctl("enable", service.NAME)
    if no_start:
        _report_not_started(screen)
        return
    with progress("Starting the agent") as update:
        service.restart()
        client = service.wait_until_ready(report=lambda reason: update(f"Waiting for the agent: {reason}"))
    _report(screen, client)


def _check_machine(*, no_start: bool) -> None:
    """Refuse a machine that cannot run the service. While an image is built, systemd is there but does not run."""
    if not service.has_systemd() and not (no_start and shutil.which("systemctl")):
        message = "systemd does not run on this machine, so no service was installed"
        raise Failure(f'{message}. Let your init system or container run "meshcron up"', USAGE)
    service.require_root("install")
    if layout.UNIT.is_char_device():
        raise Failure("the service is masked. Try: systemctl unmask meshcron", USAGE)


def _set_up(screen: Screen, program: Sequence[str], *, replace_unit: bool) -> None:
    """Write the files of the service."""
    with layout.changing_files():
        if owner := layout.foreign_owner(program):
            screen.warning(
                f"the service runs {program[0]} as root, and {owner} can change that program. "
                "On a shared machine, install it as root, outside of home directories"
            )
        layout.make_directory(layout.CONFIGURATION / "conf.d")
        if not layout.UNIT.exists() and (kept := layout.read_unit(layout.KEPT_UNIT)):
            layout.write(layout.UNIT, kept, 0o600)
            layout.KEPT_UNIT.unlink()
        if layout.UNIT.exists() or not layout.from_package():
            _write_unit(screen, program, replace_unit=replace_unit)
        if not layout.from_package():
            layout.write_completions(click.get_current_context().find_root().command)
            if not layout.link(program):
                screen.warning(f"{layout.LINK} is another program, and was kept. This one is {program[0]}")
            _check_sudo_path(screen)
    if service.has_systemd():
        service.systemctl("daemon-reload")


def _check_sudo_path(screen: Screen) -> None:
    """Warn if this command runs under a sudo that will not find the link, as on RHEL."""
    if "SUDO_USER" in os.environ and layout.LINK.exists() and not shutil.which(layout.LINK.name):
        screen.warning(
            f'sudo does not search {layout.LINK.parent} on this machine. Use "sudo {layout.LINK}", '
            'or add that directory to secure_path with "visudo"'
        )


def _write_unit(screen: Screen, program: Sequence[str], *, replace_unit: bool) -> None:
    old = layout.read_unit()
    new = unit.upgraded(old, program)
    if not old:
        layout.write(layout.UNIT, new)
    elif old == new:
        return
    elif (unit.is_edited(old) or layout.UNIT.is_symlink()) and not replace_unit:
        screen.warning(
            f'{layout.UNIT} was edited, so it was kept. "meshcron up --print-unit" prints the current unit. '
            'Move your changes to a drop-in with "systemctl edit meshcron", then run "meshcron install --replace-unit"'
        )
    else:
        copy = layout.save_unit(old)
        layout.write(layout.UNIT, new, stat.S_IMODE(layout.UNIT.stat().st_mode))
        screen.note(f"Updated {layout.UNIT}. The previous unit is {copy}.")


def _report_not_started(screen: Screen) -> None:
    screen.result({"version": version(), "ready": False})
    if service.running():
        screen.line(f"Installed meshcron {version()}. The running agent is unchanged until: systemctl restart meshcron")
    else:
        screen.line(f"Installed meshcron {version()}. It starts at the next boot, or with: systemctl start meshcron")


def _report(screen: Screen, client: Client) -> None:
    """Confirm that the service runs this version, and print the next steps."""
    overview, machines = client.get(url_path("")), len(client.get(url_path("members")))
    name, started = overview["agent"]["name"], overview["agent"]["version"]
    if started != version():
        message = f"the service runs meshcron {started}, not {version()}: its ExecStart points to another program"
        raise Failure(f'{message}. "systemctl cat meshcron" shows where to correct it', JOB_FAILED)
    screen.result({"version": started, "ready": True, "name": name, "machines": machines})
    cluster = "the only machine of its cluster" if machines == 1 else f"one of {machines} machines in its cluster"
    screen.line(f"Installed meshcron {started}. {name} is ready, and is {cluster}.")
    steps = [
        ("Add a machine:", "meshcron invite" if machines == 1 else ""),
        ("Add a job:", "" if overview.get("mesh", {}).get("jobs") else "meshcron add hello @hourly -- echo hello"),
        ("Open the web UI:", "meshcron ui"),
    ]
    screen.fields(steps)
