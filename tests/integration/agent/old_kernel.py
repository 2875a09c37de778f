"""Runs the command in its arguments with only the system calls of Linux 3.10. A seccomp filter refuses the others.

With `--no-subreaper` as the first argument, it also refuses PR_SET_CHILD_SUBREAPER, as an emulator or a sandbox may.
With `--getrandom`, it allows that call.
"""

import ctypes
import errno
import os
import platform
import struct
import sys

FIRST_MISSING = {"x86_64": 314, "aarch64": 274}.get(platform.machine(), 424)
"""System calls are numbered in the order of their introduction. 424 is the first of Linux 5.1 everywhere."""

PRCTL, GETRANDOM = {"x86_64": (157, 318)}.get(platform.machine(), (167, 278))

LOAD_WORD, JUMP_IF_EQUAL, JUMP_IF_AT_LEAST, RETURN = 0x20, 0x15, 0x35, 0x06
RETURN_ERRNO, RETURN_ALLOW = 0x0005_0000, 0x7FFF_0000
PR_SET_SECCOMP, PR_SET_CHILD_SUBREAPER, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 36, 38, 2


def refuse_new_calls(option: str) -> None:
    """Install the filter, which all descendants inherit (seccomp(2))."""
    subreaper = [
        (JUMP_IF_EQUAL, 0, 3, PRCTL),
        (LOAD_WORD, 0, 0, 16),  # its first argument
        (JUMP_IF_EQUAL, 0, 1, PR_SET_CHILD_SUBREAPER),
        (RETURN, 0, 0, RETURN_ERRNO | errno.EINVAL),
    ]
    instructions = [
        (LOAD_WORD, 0, 0, 0),  # the number of the call
        *([(JUMP_IF_EQUAL, 2, 0, GETRANDOM)] if option == "--getrandom" else ()),
        (JUMP_IF_AT_LEAST, 0, 1, FIRST_MISSING),
        (RETURN, 0, 0, RETURN_ERRNO | errno.ENOSYS),
        *(subreaper if option == "--no-subreaper" else ()),
        (RETURN, 0, 0, RETURN_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *one) for one in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
    assert prctl(PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program) == 0


if __name__ == "__main__":
    command = sys.argv[1:]
    refuse_new_calls(command.pop(0) if command[0] in {"--no-subreaper", "--getrandom"} else "")
    os.execv(command[0], command)
