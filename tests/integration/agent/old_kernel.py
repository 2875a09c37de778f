"""Runs the command in its arguments with only the system calls of Linux 3.10. A seccomp filter refuses the others."""

import ctypes
import errno
import os
import platform
import struct
import sys

FIRST_MISSING = {"x86_64": 314, "aarch64": 274}.get(platform.machine(), 424)
"""System calls are numbered in the order of their introduction. 424 is the first of Linux 5.1 everywhere."""

LOAD_WORD, JUMP_IF_AT_LEAST, RETURN = 0x20, 0x35, 0x06
RETURN_ERRNO, RETURN_ALLOW = 0x0005_0000, 0x7FFF_0000
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2


def refuse_new_calls() -> None:
    """Install the filter, which all descendants inherit (seccomp(2))."""
    instructions = [
        (LOAD_WORD, 0, 0, 0),  # the number of the call
        (JUMP_IF_AT_LEAST, 0, 1, FIRST_MISSING),
        (RETURN, 0, 0, RETURN_ERRNO | errno.ENOSYS),
        (RETURN, 0, 0, RETURN_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *one) for one in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
    assert prctl(PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), program) == 0


if __name__ == "__main__":
    refuse_new_calls()
    os.execv(sys.argv[1], sys.argv[1:])
