"""A program that runs many commands in one process, as if on Windows or macOS.

Usage: other_system.py win32|darwin|native. It reads a JSON list of argument lists, and prints the exit code and the
output of each. Only meshcron's modules see the other system, because the libraries would load its native modules.
"""

from __future__ import annotations

import builtins
import json
import sys
from types import ModuleType
from typing import Any

from click.testing import CliRunner

NOT_ON_MACOS = {
    "os": "getxattr listxattr setxattr pidfd_open sched_getaffinity posix_fallocate fdatasync pipe2 getresuid O_PATH",
    "select": "epoll",
    "signal": "pidfd_send_signal SIGRTMIN SIGPWR",
    "socket": "AF_NETLINK AF_PACKET SO_PEERCRED SO_BINDTODEVICE",
    "time": "CLOCK_BOOTTIME",
}

ALSO_NOT_ON_WINDOWS = {
    "os": "geteuid getuid getegid getgid getgroups setuid setsid fork killpg chown fchown fchmod statvfs sysconf uname "
    "getloadavg mkfifo pread pwrite lockf ttyname getpgid getsid "
    "O_NOCTTY O_DIRECTORY O_NONBLOCK O_NOFOLLOW O_CLOEXEC WNOHANG",
    "select": "poll",
    "signal": "pthread_sigmask alarm SIG_BLOCK SIGHUP SIGKILL SIGPIPE SIGCHLD SIGUSR1 SIGSTOP SIGCONT SIGALRM SIGQUIT",
    "socket": "AF_UNIX",
    "time": "clock_gettime clock_gettime_ns tzset CLOCK_MONOTONIC",
}

MISSING_ATTRIBUTES = {
    "darwin": NOT_ON_MACOS,
    "win32": {module: f"{names} {ALSO_NOT_ON_WINDOWS[module]}" for module, names in NOT_ON_MACOS.items()},
}

MISSING_MODULES = {"darwin": [], "win32": "fcntl grp posix pty pwd resource syslog termios tty".split()}


def reduced(module: ModuleType, missing: list[str], **replaced: object) -> ModuleType:
    """A view of a module, without some attributes and with other values for some."""

    def get_attribute(name: str) -> Any:
        if name in missing:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return replaced[name] if name in replaced else getattr(module, name)

    view = ModuleType(f"{module.__name__} of another system")
    view.__getattr__ = get_attribute
    return view


def imitate(platform: str) -> None:
    """From now on, meshcron's imports get the standard library of this platform."""
    real_import = builtins.__import__

    def import_module(name: str, importer: dict[str, Any] | None = None, *args: Any, **kwargs: Any) -> ModuleType:
        module = real_import(name, importer, *args, **kwargs)
        if not (importer or {}).get("__name__", "").startswith("meshcron"):
            return module
        if name in MISSING_MODULES[platform]:
            raise ModuleNotFoundError(f"No module named {name!r}")
        if name == "sys":
            return reduced(module, [], platform=platform)
        missing = MISSING_ATTRIBUTES[platform].get(name)
        return reduced(module, missing.split()) if missing else module

    builtins.__import__ = import_module


def run_command(args: list[str]) -> tuple[int, str]:
    """Run the console script, with one line on standard input."""
    from meshcron.cli import main

    sys.argv = ["meshcron", *args]
    with CliRunner().isolation(input="a value\n") as (_, _, output):
        try:
            main()
        except SystemExit as end:
            sys.stdout.flush()
            sys.stderr.flush()
            return int(end.code or 0), output.getvalue().decode()
    raise AssertionError("the console script must exit")


if __name__ == "__main__":
    if sys.argv[1] != "native":
        imitate(sys.argv[1])
    print(json.dumps([run_command(args) for args in json.load(sys.stdin)]))
