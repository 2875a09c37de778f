"""The start timer with a C library whose time_t is wider than its long, such as musl on a 32-bit machine."""

import ctypes
import os
import select
import time
from types import SimpleNamespace

from meshcron.runtime.processes.host import syscalls


def test_the_timer_is_set_in_the_layout_of_a_32_bit_library_with_64_bit_times(monkeypatch):
    real = syscalls._libc
    settime64 = getattr(real, "__timerfd_settime64", None) or real.timerfd_settime
    settings = []

    def settime(fd, flags, setting, old):
        settings.append(memoryview(bytes(setting)).cast("q").tolist())
        return settime64(fd, flags, setting, old)

    functions = {"timerfd_create": real.timerfd_create, "timerfd_settime": settime, "__timerfd_settime64": settime}
    monkeypatch.setattr(syscalls, "_libc", SimpleNamespace(**functions))
    monkeypatch.setattr(syscalls, "ctypes", SimpleNamespace(**vars(ctypes) | {"c_long": ctypes.c_int32}))
    seconds = int(time.clock_gettime(time.CLOCK_BOOTTIME)) - 1

    timer = syscalls.microsecond_timer(seconds * 1_000_000 + 250)
    try:
        assert (settings, select.select([timer], [], [], 20)[0]) == ([[0, 1000, seconds, 250_000]], [timer])
    finally:
        os.close(timer)
