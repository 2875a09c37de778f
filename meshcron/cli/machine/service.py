"""Controls the service of this machine, through systemd or `boot/`. Functions raise Failure with cause and remedy."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import click

from meshcron import config, config_loader, systemd
from meshcron.cli.base.client import RETRY_SECONDS, Client, url_path
from meshcron.cli.base.failures import JOB_FAILED, NO_AGENT, NOT_ALLOWED, USAGE, Failure
from meshcron.cli.base.local import ConnectionOptions, find, recorded
from meshcron.cli.machine import layout, unit
from meshcron.cli.machine.boot import control
from meshcron.errors import MeshcronError
from meshcron.files import AGENT_FILE
from meshcron.formats.messages import HOW_TO_REJOIN, REMOVED
from meshcron.runtime.volume import missing_volume
lazy from meshcron.cli.cluster import agent, shipped
lazy from meshcron.cli.cluster.cluster import why_not_ready

NAME = "meshcron.service"

READY_SECONDS = 60.0
"""How long to wait for a started agent. It finds its cluster within seconds."""

SELINUX_ENFORCE = Path("/sys/fs/selinux/enforce")

EXIT_EXEC = "203"
"""The exit status of a service whose program could not be executed (systemd.exec(5))."""


def has_systemd() -> bool:
    """Whether systemd runs this machine (sd_booted(3))."""
    return systemd.BOOTED.is_dir() and shutil.which("systemctl") is not None


def require_root(command: str) -> None:
    """Refuse any other user. The remedy has the full path, because sudo does not search a user's directories."""
    if os.geteuid() != 0:
        again = shlex.join(["sudo", *shipped.program(sys.argv[0]), *command.split()])
        raise Failure(f'"meshcron {command}" changes a system service, which needs root. Try: {again}', NOT_ALLOWED)


def installed() -> bool:
    """Whether the service is set up."""
    return show("LoadState") not in {"not-found", ""} if has_systemd() else systemd.is_replaced()


def enable(program: Sequence[str] = ()) -> None:
    """Let the service start at a boot. Without systemd, `program` replaces the one that it runs."""
    if has_systemd():
        systemctl("enable", NAME)
    elif program:
        control.enable(program)


def failed() -> bool:
    """Whether the agent has ended with an error, and has not been restarted yet."""
    return show("SubState") in {"failed", "auto-restart"} if has_systemd() else control.state().failed


def running() -> bool:
    """Whether the service has a process."""
    return main_pid() != 0


def main_pid() -> int:
    """The process ID of the service's agent; 0 = none."""
    return int(show("MainPID") or 0) if has_systemd() else control.state().agent


def manages(directory: Path) -> bool:
    """Whether the service is installed and uses this data directory, and this user may control it."""
    return os.geteuid() == 0 and installed() and data_dir().resolve() == directory.resolve()


def start() -> None:
    """Start the service, unless it runs. The agent then listens, but may still be looking for its cluster."""
    if has_systemd():
        _launch("start")
    else:
        control.start(data_dir(), READY_SECONDS)


def restart() -> None:
    """Stop the service if it runs, and start it. Running jobs continue."""
    if has_systemd():
        _launch("restart")
    else:
        stop()
        start()


def stop() -> None:
    """Stop the service. Running jobs continue."""
    if has_systemd():
        systemctl("stop", NAME)
    else:
        control.stop()
        with suppress(MeshcronError):  # a wrong configuration must not prevent a stop
            control.refuse_other_agent(data_dir())


def reload() -> None:
    """Make the agent read its configuration again."""
    systemctl("reload", NAME)


def reset_failed() -> None:
    """Make systemd forget earlier failures, which count against its start limit."""
    _run("systemctl", "reset-failed", NAME)  # fails if there is nothing to forget


def wait_until_ready(seconds: float = READY_SECONDS, report: Callable[[str], None] = lambda _: None) -> Client:
    """Wait until the agent accepts writes, and return its client. `report` gets each reason for waiting."""
    deadline = time.monotonic() + seconds
    while True:
        if show("SubState") in {"failed", "dead", "auto-restart"} if has_systemd() else not running():
            raise Failure(f"the agent has stopped: {last_log_line()}; {systemd.see_log()}", JOB_FAILED)
        try:
            connected = client()
            if not (reason := why_not_ready(connected)):
                connected.get(
                    url_path("members"), wait_for_leader=False
                )  # a new member's token may not be committed yet
                return connected
        except Failure as failure:
            reason = str(failure)
        if REMOVED in reason:
            raise Failure(f"this machine was removed from its cluster. To add it again, {HOW_TO_REJOIN}", NO_AGENT)
        if time.monotonic() > deadline:
            raise Failure(
                f"the service runs, but is not ready after {seconds:g} s: {reason}; {systemd.see_log()}", NO_AGENT
            )
        report(reason)
        time.sleep(RETRY_SECONDS)


def client() -> Client:
    """A client of the service's agent. MESHCRON_URL and the like are ignored: they may name another agent."""
    directory = data_dir()
    if not (pid := main_pid()) or recorded(directory).pid != pid:
        why = missing_volume(directory) or f"the agent has not written {directory / AGENT_FILE} yet"
        raise Failure(str(why), NO_AGENT)
    return Client(find(ConnectionOptions(None, None, directory, {})))


def waits_for() -> list[str]:
    """A warning for the volume, or for each address, that the running agent waits for."""
    directory = data_dir()
    return [str(why)] if (why := missing_volume(directory)) else list(recorded(directory).absent.values())


def data_dir() -> Path:
    """The data directory that the agent has locked, or that it will use at its next start."""
    with suppress(OSError):
        for descriptor in Path(f"/proc/{main_pid()}/fd").iterdir():
            with suppress(OSError):  # closed meanwhile
                if (file := descriptor.readlink()).name == "lock":
                    return file.parent
    return settings().data_dir


def settings() -> config.Config:
    """The configuration of the service's next start, with the flags and variables of its unit and drop-ins.

    Raises InvalidRequest and StartRefused if it is wrong.
    """
    flags, environment = invocation()
    return config_loader.load(flags, environment, config_loader.config_files(flags, environment))


def invocation() -> tuple[dict[str, object], dict[str, str]]:
    """The flags and the variables that the unit and its drop-ins give the agent."""
    environment = variables()
    return _flags(unit.agent_arguments("\n".join(_unit_files()), environment)), environment


def show(name: str) -> str:
    """One property of the service."""
    return systemctl("show", f"--property={name}", NAME).strip().removeprefix(f"{name}=")  # --value needs systemd 230


def early_unmount(point: str) -> str:
    """The unit of a mount point if a shutdown may unmount it before the service has stopped; otherwise ""."""
    shown = systemctl("show", "--property=Id,Before", point)
    properties = dict(line.partition("=")[::2] for line in shown.splitlines())
    is_ordered = {NAME, "local-fs.target", "remote-fs.target"} & set(properties.get("Before", "").split())
    return "" if is_ordered else properties.get("Id", "")


def systemctl(*arguments: str) -> str:
    """Run systemctl, and return its output."""
    done = _run("systemctl", "--no-ask-password", *arguments)
    if done.returncode:
        raise Failure(f"systemctl {shlex.join(arguments)} failed: {done.stderr}", JOB_FAILED)
    return done.stdout


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)


def _launch(verb: str) -> None:
    reset_failed()
    began = time.time()
    try:
        systemctl(verb, NAME)
    except Failure as failure:
        if show("ExecMainStatus") == EXIT_EXEC and _selinux_enforces():
            environment = shlex.quote(sys.prefix)
            message = (
                "systemd could not execute the program. SELinux forbids that in home directories, and for files that "
                f'were moved from there. Install it below /opt; if it is there, run "restorecon -R {environment}"'
            )
            raise Failure(message, JOB_FAILED) from None
        if line := last_log_line(began):
            raise Failure(f"the agent did not start: {line}; {systemd.see_log()}", JOB_FAILED) from None
        raise failure from None


def _selinux_enforces() -> bool:
    try:
        return SELINUX_ENFORCE.read_bytes().strip() == b"1"
    except OSError:
        return False


def last_log_line(since: float = 0.0) -> str:
    """The agent's last line in the log."""
    if not has_systemd():
        return control.last_log_line()
    _run("journalctl", "--sync")
    selection = f"--since=@{since:.6f}" if since else "--lines=1"  # together, they select the first line
    lines = _run("journalctl", "--quiet", "--output=cat", f"_SYSTEMD_UNIT={NAME}", selection).stdout
    return lines.strip().rpartition("\n")[2].removeprefix("meshcron: ")


def variables() -> dict[str, str]:
    """The variables of `Environment=` and `EnvironmentFile=`."""
    return unit.environment("\n".join(_unit_files()))


def _unit_files() -> list[str]:
    """The texts of the unit and its drop-ins. Without a service, those that the next `install` will use."""
    if systemd.is_replaced():
        return []
    if installed():
        paths = [Path(path) for path in (show("FragmentPath"), *shlex.split(show("DropInPaths")))]
    else:
        paths = [layout.UNIT if layout.UNIT.exists() else layout.KEPT_UNIT, *sorted(layout.DROP_INS.glob("*.conf"))]
    try:
        return [layout.read_unit(path) for path in paths if path.name]
    except OSError as error:
        raise Failure(f"cannot read {error.filename}: {error.strerror}. Try again as root", NOT_ALLOWED) from None


def _flags(arguments: list[str]) -> dict[str, object]:
    try:
        parsed = agent.up.make_context("up", arguments).params
    except click.UsageError as error:
        message = f"ExecStart of {NAME} is wrong: {error.format_message()}"
        raise Failure(f'{message} Correct it with "systemctl edit --full meshcron"', USAGE) from None
    return {name: value for name, value in parsed.items() if name in config.KEYS}
