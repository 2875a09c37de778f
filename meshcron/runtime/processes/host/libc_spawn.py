"""Starts a process in its own Unix session, with libc's posix_spawn.

os.posix_spawn refuses `setsid` in the Python builds of conda-forge and uv. It also keeps the GIL until the child
reaches its exec, which takes milliseconds on a busy machine. Popen with a user or a preexec function falls back to
fork, measured at 4 to 13 ms.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Iterable, Sequence
from typing import Self

_SETSIGDEF, _SETSIGMASK, _SETSID = 0x04, 0x08, 0x80
"""Flags of posix_spawnattr_setflags (spawn.h of glibc and of musl)."""

_OPAQUE_BYTES = 1024
"""The buffer size for libc's opaque structures. The largest, glibc's posix_spawnattr_t, has 336 bytes."""

_ALL_SIGNALS = b"\xff" * _OPAQUE_BYTES
"""The set of signals to reset to their default action.

Python ignores SIGPIPE and SIGXFSZ, nohup ignores SIGHUP, and a shell cannot undo that. sigfillset would leave out the
two signals that glibc reserves, and its posix_spawn would then ignore them.
"""

_waiting = ctypes.CDLL(None)
"""libc for blocking calls: the GIL is released."""

_libc = ctypes.PyDLL(None)
"""libc for quick calls: the GIL is kept, because releasing it would cost more than the call."""


def posix_spawn(
    argv: Sequence[str], environment: Iterable[str], actions: FileActions, *, blocks_signals: bool = False
) -> int:
    """Start the program at the path `argv[0]` in a new Unix session, and return its PID. Raises OSError.

    With `blocks_signals`, the program is not ended by a shutdown's TERM or by a limit on the size of files.
    """
    attributes = _BLOCKING_ATTRIBUTES if blocks_signals else _ATTRIBUTES
    pid = ctypes.c_int()
    arguments, variables = _vector(argv), _vector(environment)
    path = os.fsencode(argv[0])
    _check(_waiting.posix_spawn(ctypes.byref(pid), path, actions.pointer, attributes, arguments, variables))
    return pid.value


def _vector(texts: Iterable[str]) -> ctypes.Array[ctypes.c_char_p]:
    """Build a NULL-terminated array of C strings. launch.py has already rejected strings that contain a NUL."""
    encoded = [os.fsencode(text) for text in texts]
    return (ctypes.c_char_p * (len(encoded) + 1))(*encoded, None)


def _check(code: int) -> None:
    """Raise OSError if `code` is not 0. The posix_spawn functions return their error number instead of setting
    errno."""
    if code:
        raise OSError(code, os.strerror(code))


class FileActions:
    """The ordered list of descriptor operations for a spawned child; see posix_spawn_file_actions_init(3)."""

    def __init__(self) -> None:
        self.pointer = ctypes.create_string_buffer(_OPAQUE_BYTES)

    def __enter__(self) -> Self:
        _check(_libc.posix_spawn_file_actions_init(self.pointer))
        return self

    def __exit__(self, *_: object) -> None:
        _libc.posix_spawn_file_actions_destroy(self.pointer)

    def open(self, fd: int, path: str, flags: int, mode: int) -> None:
        """Make the child open a file as descriptor `fd`."""
        _check(_libc.posix_spawn_file_actions_addopen(self.pointer, fd, os.fsencode(path), flags, mode))

    def dup2(self, ours: int, fd: int) -> None:
        """Make the child inherit the agent's descriptor `ours` as `fd`."""
        _check(_libc.posix_spawn_file_actions_adddup2(self.pointer, ours, fd))


def _attributes(*blocked: signal.Signals) -> ctypes.Array[ctypes.c_char]:
    """Build the attributes of a spawn: a new session, these blocked signals, and default signal actions."""
    attributes = ctypes.create_string_buffer(_OPAQUE_BYTES)
    mask = ctypes.create_string_buffer(_OPAQUE_BYTES)
    _libc.sigemptyset(mask)
    for number in blocked:
        _libc.sigaddset(mask, int(number))
    _check(_libc.posix_spawnattr_init(attributes))
    _check(_libc.posix_spawnattr_setsigmask(attributes, mask))
    _check(_libc.posix_spawnattr_setsigdefault(attributes, _ALL_SIGNALS))
    _check(_libc.posix_spawnattr_setflags(attributes, ctypes.c_short(_SETSID | _SETSIGDEF | _SETSIGMASK)))
    return attributes


_ATTRIBUTES = _attributes()
_BLOCKING_ATTRIBUTES = _attributes(signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGXFSZ)
