"""The command service: starts and stops the installed service, with or without systemd."""

from __future__ import annotations

import os
from contextlib import suppress

import click

from meshcron import systemd
from meshcron.cli.base.failures import NOT_FOUND, Failure
from meshcron.cli.base.groups import Group
from meshcron.cli.base.options import with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.machine import service
from meshcron.cli.machine.boot import control
from meshcron.errors import MeshcronError
from meshcron.runtime import machine_shutdown

GOING_DOWN = "RC_GOINGDOWN"
"""The variable by which OpenRC tells a shutdown or a reboot from the stop of one service."""


@click.group("service", cls=Group)
def service_() -> None:
    """Start, stop or restart the system service."""


@service_.command()
@with_screen
def start(screen: Screen, /) -> None:
    """Start the agent in the background, unless it runs. It is restarted after a crash."""
    _check("start")
    service.start()
    _report_running(screen)


@service_.command()
@with_screen
def stop(screen: Screen, /) -> None:
    """Stop the agent until the next start or boot. Running jobs continue."""
    _check("stop")
    if os.environ.get(GOING_DOWN) == "YES":
        _stop_with_jobs()
    else:
        service.stop()
    screen.result({"running": False}, "The service is stopped.")


@service_.command()
@with_screen
def restart(screen: Screen, /) -> None:
    """Check the configuration, then stop and start the agent. Running jobs continue."""
    _check("restart")
    service.settings()
    service.restart()
    _report_running(screen)


@service_.command(hidden=True)
def supervise() -> None:
    """Run the supervisor in the foreground."""
    _check("supervise")
    control.become_supervisor()


def _stop_with_jobs() -> None:
    """End the running jobs while their file systems are mounted. A mirror of an empty mount point deletes its copy."""
    data_dirs = set()
    with suppress(MeshcronError):  # a wrong configuration must not prevent a stop
        data_dirs.add(service.data_dir())
        data_dirs.add(service.settings().data_dir)  # jobs know the directory by this name, which may be a symbolic link
    directories = [data_dir / "executions" for data_dir in data_dirs]
    if machine_shutdown.notify_agent(service.main_pid()):
        machine_shutdown.end_jobs(directories)
    try:
        service.stop()
    finally:  # for an agent that was not notified, or that started a job before it handled the signal
        machine_shutdown.end_jobs(directories)


def _check(verb: str) -> None:
    service.require_root(f"service {verb}")
    if not service.installed():
        remedy = f'"{systemd.command(verb)}" on the host' if systemd.in_image() else '"meshcron install"'
        raise Failure(f"the service is not installed. Try: {remedy}", NOT_FOUND)


def _report_running(screen: Screen) -> None:
    screen.result({"running": True}, "The service is running.")
    for warning in service.waits_for():
        screen.warning(warning)
