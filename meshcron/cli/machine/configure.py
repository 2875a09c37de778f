"""`meshcron config`: shows and changes this machine's configuration, and says what the running agent uses."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import click

from meshcron import config, config_loader, systemd
from meshcron.cli.base import local
from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.base.groups import Group
from meshcron.cli.base.options import DATA_DIR, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.machine import running_config, service
from meshcron.cli.machine.config_file import change, file_texts, undo, value_of
from meshcron.cli.machine.failover import failover_warning
from meshcron.cli.machine.running_config import Running, Unknown
from meshcron.config import FILE_KEYS, RELOADED, SHARE_KEYS, Key, Setting
from meshcron.core.schedule import schedule
from meshcron.domain.diagnosis import STAYS_A_WORKER
from meshcron.errors import InvalidRequest, MeshcronError
from meshcron.files import ADOPT_FILE, NODE_FILE
from meshcron.runtime.certificates import why_unusable

State = Literal["in_use", "needs_reload", "needs_restart", "overridden", "not_running", "unknown"]


class Target(NamedTuple):
    """The main configuration file, and the agent that reads it."""

    main: Path
    agent: Running | Unknown | None
    overrides: Mapping[str, Setting]
    """The agent's flags and variables, as far as they are known."""


class Row(NamedTuple):
    """One key. `value` is what the agent gets at a restart, and `in_use` what it has now (None = not known)."""

    key: str
    value: object
    source: str
    state: State
    in_use: object


def _locating(command: Callable[..., None]) -> Callable[..., None]:
    text = "Main configuration file (default: that of the running agent)."
    return click.option("--config", "file", metavar="FILE", help=text)(DATA_DIR(command))


def _key_names(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
    return [name for name in FILE_KEYS if name.startswith(incomplete)]


@click.group("config", cls=Group)
def config_() -> None:
    """Show or change the configuration of this machine."""


@config_.command("list")
@_locating
@with_screen
def list_(screen: Screen, /, file: str | None, data_dir: Path | None) -> None:
    """List every key with its value and the source of that value."""
    target = _target(file, data_dir)
    rows = _rows(target)
    screen.result([row._asdict() for row in rows.values()])
    screen.table(("KEY", "VALUE", "SOURCE"), [(row.key, _text(row.value), row.source) for row in rows.values()])
    _note_differences(screen, target, list(rows.values()))


@config_.command()
@click.argument("key", shell_complete=_key_names)
@_locating
@with_screen
def get(screen: Screen, /, key: str, file: str | None, data_dir: Path | None) -> None:
    """Print the value of a key. A list has one item on each line."""
    name, target = config_loader.file_key(_spelled(key)).name, _target(file, data_dir)
    row = _rows(target)[name]
    screen.result(row._asdict())
    for item in row.value if isinstance(row.value, list) else [row.value]:
        screen.line(_text(item))
    _note_differences(screen, target, [row])


@config_.command("set")
@click.argument("args", metavar="KEY VALUE... | KEY=VALUE...", nargs=-1, required=True, shell_complete=_key_names)
@_locating
@with_screen
def set_(screen: Screen, /, args: tuple[str, ...], file: str | None, data_dir: Path | None) -> None:
    """Set keys, and report whether the running agent uses them.

    \b
    meshcron config set slots 8
    meshcron config set join 192.0.2.10 192.0.2.11
    meshcron config set tls_cert=cert.pem tls_key=key.pem
    """  # noqa: D301 - click needs the backspace
    changes = {name: value_of(name, typed) for name, typed in _assignments(args).items()}
    _check_time_zone(str(changes.get("job_timezone", "")))
    _change(screen, _target(file, data_dir), changes)


@config_.command()
@click.argument("keys", metavar="KEY...", nargs=-1, required=True, shell_complete=_key_names)
@_locating
@with_screen
def unset(screen: Screen, /, keys: tuple[str, ...], file: str | None, data_dir: Path | None) -> None:
    """Restore the defaults of keys."""
    _change(screen, _target(file, data_dir), dict.fromkeys(map(_spelled, keys)))


def _spelled(typed: str) -> str:
    """A key may be spelled like its flag: `gate-port`."""
    return name if (name := typed.replace("-", "_")) in config.KEYS else typed


def _assignments(args: Sequence[str]) -> dict[str, list[str]]:
    if "=" not in args[0]:
        name = config_loader.file_key(_spelled(args[0])).name
        if len(args) == 1:
            raise Failure(f"the value is missing. Try: meshcron config set {name} VALUE", USAGE)
        return {name: list(args[1:])}
    found: dict[str, list[str]] = {}
    for arg in args:
        name, equals, value = arg.partition("=")
        if not equals:
            raise Failure(f'"{arg}" is not KEY=VALUE; separate the items of a list with commas', USAGE)
        found.setdefault(_spelled(name), []).append(value)
    return found


def _check_time_zone(zone: str) -> None:
    """The agent starts with any text here, and `meshcron add` would fail later."""
    if zone not in ("", "local"):
        schedule.parse("@daily", timezone=zone, name="", anchor_us=0)


def _target(file: str | None, data_dir: Path | None) -> Target:
    """Unless the user names a file or a data directory, root means the service."""
    named = config_loader.named_file({"config": file}, os.environ)
    if not (named or data_dir or os.environ.get("MESHCRON_DATA_DIR")) and os.geteuid() == 0 and service.installed():
        return _service_target()
    environment = {**os.environ, config.KEYS["config"].variable: str(named or "")}
    try:
        directory = local.data_dir(local.ConnectionOptions(None, None, data_dir, environment))
    except MeshcronError:  # the command may be about to repair the file
        directory = _stored_data_dir(named or config.DEFAULT_FILE)
    agent = running_config.find(directory)
    if not isinstance(agent, Running):
        return Target(named or config.DEFAULT_FILE, agent, {})
    if named and (named.name, named.parent.resolve()) != (agent.file.name, agent.file.parent.resolve()):
        return Target(named, Unknown(f"the agent in {directory} reads {agent.file}, not {named}"), {})
    return Target(agent.file, agent, agent.overrides)


def _service_target() -> Target:
    flags, environment = service.invocation()
    main = config_loader.named_file(flags, environment) or config.DEFAULT_FILE
    agent = running_config.find(service.data_dir() if service.running() else _stored_data_dir(main))
    if isinstance(agent, Running):
        return Target(agent.file, agent, agent.overrides)
    if agent is None and service.running():
        agent = Unknown("the service is starting")
    return Target(main, agent, config_loader.overrides(flags, environment))


def _stored_data_dir(main: Path) -> Path:
    """The data directory according to the files, even if other keys in them are wrong."""
    tables = [
        config_loader.file_table(file, config_loader.file_text(file)) for file in config_loader.files_beside(main)
    ]
    named = [table["data_dir"] for table in tables if "data_dir" in table]
    return (
        Path(named[-1]) if named and named[-1] and isinstance(named[-1], str) else config_loader.this_machine().data_dir
    )


def _rows(target: Target) -> dict[str, Row]:
    """Every key. Raises InvalidRequest and StartRefused for a file that is wrong."""
    stored = config_loader.from_texts(
        {file: config_loader.file_text(file) for file in config_loader.files_beside(target.main)}
    )
    config_loader.build(stored)
    return {name: _row(key, stored.get(name), target) for name, key in FILE_KEYS.items()}


def _row(key: Key, stored: Setting | None, target: Target) -> Row:
    agent = target.agent
    if override := target.overrides.get(key.name):
        value = _value(key, override)
        return Row(key.name, value, override.place, "overridden", value if isinstance(agent, Running) else None)
    source = stored.place.removesuffix(f": {key.name}") if stored else "default"
    value = _value(key, stored)
    if not isinstance(agent, Running):
        return Row(key.name, value, source, "unknown" if agent else "not_running", None)
    in_use = _value(key, agent.settings.get(key.name))
    if key.read(key.name, value) == key.read(key.name, in_use):
        return Row(key.name, value, source, "in_use", in_use)
    return Row(key.name, value, source, "needs_reload" if key.name in RELOADED else "needs_restart", in_use)


def _value(key: Key, setting: Setting | None) -> object:
    """A value in one form, whether it comes from a file, a variable or a flag."""
    if setting is None:
        machine = config_loader.this_machine()
        return {"name": machine.host_name, "data_dir": str(machine.data_dir)}.get(key.name, key.written_default)
    value = setting.value
    if isinstance(value, dict):
        return [f"{name}={content}" for name, content in value.items()]
    if key.repeatable:
        return list(value) if isinstance(value, list | tuple) else [value]
    return key.read(setting.place, value) if isinstance(key.written_default, int) else str(value)


def _text(value: object) -> str:
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def _shown(value: object) -> str:
    return _text(value) or "(none)"


def _note_differences(screen: Screen, target: Target, rows: Sequence[Row]) -> None:
    if isinstance(target.agent, Unknown):
        screen.hint(f"Cannot determine the running configuration: {target.agent.why}.")
    for row in rows:
        if row.state in ("needs_restart", "needs_reload"):
            screen.hint(f"{row.key}: {_effect(row, target)}")


def _effect(row: Row, target: Target) -> str:
    why = target.agent.why if isinstance(target.agent, Unknown) else ""
    still = f"The running agent still uses {_shown(row.in_use)}."
    restart = f"Restart it: {systemd.command('restart')}"
    reload = restart if systemd.is_replaced() or systemd.in_image() else "Reload it: systemctl reload meshcron"
    return {
        "in_use": "The running agent uses this value.",
        "needs_reload": f"{still} {reload}",
        "needs_restart": f"{still} {restart}",
        "overridden": f"This has no effect: {row.source} overrides the file with {_shown(row.value)}. "
        f"To use the file's value, start the agent without {row.source}.",
        "not_running": "No running agent was found. The value applies at the next start, "
        "unless a flag or a variable overrides it.",
        "unknown": f"Cannot determine the running configuration: {why}. "
        "The value applies when an agent starts with this file.",
    }[row.state]


def _change(screen: Screen, target: Target, changes: Mapping[str, Any]) -> None:
    """Save changes, make a running agent reload them if it can, and report their effect. A value None unsets a key.

    Raises Failure. If the reload fails, the files stay changed. They are restored only if the agent refuses a change of
    the keys with which it shares the web page.
    """
    agent = target.agent
    files, old_texts = _save(target, changes)
    names = [name for name in changes if name in FILE_KEYS]  # `unset` can also remove a misspelled key from a file

    reload_error = ""
    if isinstance(agent, Running) and _needs_reload(target, names):
        reloaded = running_config.reload(agent)
        target = target._replace(agent=reloaded)
        reload_error = _reload_error(reloaded)

        # For example, the new share_cert does not match share_key. The page that is shared now must keep working.
        has_refused = isinstance(reloaded, Running) and bool(reloaded.error)
        affects_shared_page = bool(agent.share) and any(name in SHARE_KEYS for name in names)
        if has_refused and affects_shared_page and files:  # without a changed file, there is nothing to restore
            _restore(target.main, old_texts, agent)
            raise Failure(f"nothing was changed: {reload_error}{_pair_hint(names)}", JOB_FAILED)

    rows = _rows(target)
    changed_rows = [rows[name] for name in names]
    _report(screen, target, files, changed_rows)
    _warn_of_voter_change(screen, changed_rows)
    if {"tls_cert", "tls_key"} & set(names):
        _warn_of_unusable_certificate(screen, rows)
    if isinstance(agent, Running):
        pending = {row.key: row.value for row in changed_rows if row.state == "needs_restart"}
        if warning := failover_warning(agent.directory, pending):
            screen.warning(warning)
    if reload_error:
        raise Failure(f"the file is saved, but the reload failed: {reload_error}", JOB_FAILED)


def _save(target: Target, changes: Mapping[str, Any]) -> tuple[list[Path], dict[Path, str]]:
    """Return the files that were rewritten and, if an agent is running, their old texts. Raises Failure."""
    try:
        texts = file_texts(target.main) if isinstance(target.agent, Running) else {}
        files = change(changes, target.main, target.overrides)
    except InvalidRequest as error:
        hint = f"; {error.hint}" if error.hint else ""
        raise Failure(f"nothing was changed: {error.field}: {error.why}{hint}", USAGE) from None
    return files, {file: text for file, text in texts.items() if file in files}


def _restore(main: Path, old_texts: Mapping[Path, str], agent: Running) -> None:
    """Undo `_save`, and make the agent read the old files again."""
    undo(main, old_texts)
    running_config.reload(agent)


def _needs_reload(target: Target, names: Sequence[str]) -> bool:
    """Whether the agent uses an old value of one of these keys, and needs no restart for the new one."""
    return any(_rows(target)[name].state == "needs_reload" for name in names)


def _reload_error(reloaded: Running | Unknown | None) -> str:
    """Why a reload has failed; "" = it has not."""
    if reloaded is None:  # the agent has stopped meanwhile, and reads the files at its next start
        return ""
    if isinstance(reloaded, Unknown):  # for example, it did not confirm the reload in time
        return reloaded.why
    return reloaded.error


def _report(screen: Screen, target: Target, files: Sequence[Path], rows: Sequence[Row]) -> None:
    """Print the saved files, and the value and effect of each key."""
    # With `--slots 2` among the agent's flags, `config set slots 8` has a row with 2, but must print "slots = 8".
    in_files = _rows(Target(target.main, agent=None, overrides={}))

    screen.result({"files": list(map(str, files)), "keys": [row._asdict() for row in rows]})
    screen.line(f"Saved {', '.join(map(str, files))}." if files else "No file needed a change.")
    for row in rows:
        screen.line(f"{row.key} = {_shown(in_files[row.key].value)}. {_effect(row, target)}")
    if files:
        for row in rows:
            if warning := _warning(in_files[row.key]):
                screen.warning(warning)


def _warn_of_voter_change(screen: Screen, rows: Sequence[Row]) -> None:
    """A machine with `voter = "never"` is a worker, and no setting turns a worker back into a voter."""
    voter = next((row for row in rows if row.key == "voter"), None)
    if voter is None:
        return
    if voter.in_use == "never" and voter.value == "auto":
        screen.warning(str(STAYS_A_WORKER))
    elif voter.in_use == "auto" and voter.value == "never":
        screen.warning("after the restart, this machine can vote again only if you remove it and install it again")


def _warn_of_unusable_certificate(screen: Screen, rows: Mapping[str, Row]) -> None:
    """The agent loads a new `tls_cert` only at a restart, and then does not start if it cannot use the pair."""
    chain, key = str(rows["tls_cert"].value), str(rows["tls_key"].value)
    if chain and (why := why_unusable(Path(chain), Path(key))):
        screen.warning(f"the next start will fail: {why}")


def _pair_hint(names: Sequence[str]) -> str:
    """A certificate does not work with the key of the previous one."""
    is_half = ("share_cert" in names) != ("share_key" in names)
    return ". To replace both files: meshcron config set share_cert=FILE share_key=FILE" * is_half


def _warning(row: Row) -> str:
    """A warning about a valid value with which the next start would not do what the user expects."""
    if row.key == "data_dir":
        steps = systemd.how_to_adopt(Path(str(row.value), ADOPT_FILE))
        if os.path.exists(Path(str(row.value), NODE_FILE)):  # noqa: PTH110 - never raises
            return f"if you have copied or moved the data to {row.value}, {steps}"
        return f"data is not moved to {row.value}. To keep it, stop the agent, copy the directory, {steps}"
    if FILE_KEYS[row.key].metavar == "FILE" and row.value and not os.path.isfile(str(row.value)):  # noqa: PTH113 - never raises
        return f"{row.value} is not a file. Create it before you restart the agent"
    return ""
