"""A program that runs the command line as if on Windows or macOS.

    other_system.py win32|darwin|native   reads a JSON list of argument lists, and prints each exit code and output
    other_system.py win32 ARGUMENT...     runs one command on its real streams, which behave as those of Windows

Only meshcron's modules see the other system, because the libraries would load its native modules.
"""

from __future__ import annotations

import builtins
import json
import os
import runpy
import signal
import socket
import sys
from collections.abc import Buffer
from functools import partial
from types import ModuleType
from typing import Any

import click.core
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

ALIAS_PREFIX = "imitated_"


def reduced(module: ModuleType, missing: list[str], **replaced: object) -> ModuleType:
    """A view of a module, without some attributes and with other values for some."""

    def get_attribute(name: str) -> Any:
        if name in missing:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return replaced[name] if name in replaced else getattr(module, name)

    view = ModuleType(f"{module.__name__} of another system")
    view.__getattr__ = get_attribute
    return view


def _is_meshcron(importer: dict[str, Any] | None) -> bool:
    return (importer or {}).get("__name__", "").startswith("meshcron")


def imitate(platform: str) -> None:
    """From now on, meshcron's imports get the standard library of this platform."""
    real_import, real_lazy_import = builtins.__import__, builtins.__lazy_import__
    changed_modules = {"sys", *MISSING_MODULES[platform], *MISSING_ATTRIBUTES[platform]}

    def import_lazily(name: str, importer: dict[str, Any] | None = None, *args: Any) -> object:
        """A lazy `from os import x` takes x from a loaded module without `__import__`. An alias is never loaded."""
        is_changed = name in changed_modules and _is_meshcron(importer)
        call = partial(real_lazy_import, ALIAS_PREFIX + name if is_changed else name, importer, *args)
        return eval("call()", {"call": call})  # Python refuses a lazy import in the frame of a function

    def import_module(name: str, importer: dict[str, Any] | None = None, *args: Any, **kwargs: Any) -> ModuleType:
        name = name.removeprefix(ALIAS_PREFIX)
        module = real_import(name, importer, *args, **kwargs)
        if not _is_meshcron(importer):
            return module
        if name in MISSING_MODULES[platform]:
            raise ModuleNotFoundError(f"No module named {name!r}")
        if name == "sys":
            return reduced(module, [], platform=platform)
        missing = MISSING_ATTRIBUTES[platform].get(name)
        return reduced(module, missing.split()) if missing else module

    builtins.__import__, builtins.__lazy_import__ = import_module, import_lazily
    if platform == "win32":
        click.core.os = reduced(os, [], name="nt")  # there, click expands variables and patterns in the arguments


def imitate_windows_streams() -> None:
    """Write CRLF and a legacy code page, as with PYTHONUTF8=0, and let Ctrl-C wait for the end of a socket's read."""
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(encoding="cp1252", newline="\r\n")
    real_read = socket.SocketIO.readinto

    def read_without_interrupt(reader: socket.SocketIO, buffer: Buffer) -> int | None:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            return real_read(reader, buffer)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})

    socket.SocketIO.readinto = read_without_interrupt
    signal.signal(signal.SIGINT, signal.default_int_handler)  # tests that run in the background inherit SIG_IGN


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
    if (system := sys.argv.pop(1)) != "native":
        imitate(system)
    if sys.argv[1:]:
        imitate_windows_streams()
        runpy.run_module("meshcron", run_name="__main__")
    else:
        print(json.dumps([run_command(args) for args in json.load(sys.stdin)]))
