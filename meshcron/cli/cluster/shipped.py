"""The systemd unit and the default configuration that are shipped with the package."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from meshcron.config import KEYS

CONF = Path(__file__).parents[2] / "conf"


def configuration() -> str:
    """The configuration file: every key with its default."""
    return (CONF / "meshcron.toml").read_text(encoding="utf-8")


def unit(flags: Mapping[str, object]) -> str:
    """The systemd unit that starts this program, with the flags of this command line."""
    return unit_for(program(sys.argv[0]), " ".join(map(_unit_argument, _written(flags))))


def unit_for(command: Sequence[str], arguments: str) -> str:
    """The systemd unit that starts `command` as an agent. `arguments` are already quoted for systemd."""
    args = " ".join([*map(_unit_argument, command), "up", arguments]).rstrip()
    text = (CONF / "meshcron.service").read_text(encoding="utf-8")
    return re.sub("(?m)^ExecStart=.*$", lambda _: f"ExecStart={args}", text)


def program(called: str) -> list[str]:
    """The arguments that start meshcron from any directory. `called` is the path of the script that runs."""
    path = Path(called).absolute()
    return [sys.executable, "-m", "meshcron"] if path.name == "__main__.py" else [str(path)]


def _written(flags: Mapping[str, object]) -> Sequence[str]:
    """Flags as command-line arguments. Paths are absolute, because a unit starts in /."""
    args: list[str] = []
    for name, given in flags.items():
        key = KEYS[name]
        for value in given if isinstance(given, tuple) else (given,):
            if value is True:
                args.append(key.flag)
            elif value is not None:
                path = key.read(key.flag, value) if key.metavar in {"FILE", "DIR"} else value
                args += [key.flag, str(path)]
    return args


def _unit_argument(arg: str) -> str:
    """Escape an argument of ExecStart (systemd.service(5), Command lines): double `%` and `$`, and quote it."""
    doubled = arg.replace("%", "%%").replace("$", "$$")
    if re.fullmatch(r"[\w/.,:=@%$+-]+", doubled):
        return doubled
    escaped = doubled.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
