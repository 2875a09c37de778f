"""A lifeline is a pipe whose reader the kernel kills when the last writer has closed it. Nothing is written to it.

That also ends a process that is suspended or blocked, and it never hits a later process with the same PID.
"""

import fcntl
import os
import signal


def arm(reading: int, owner: int, number: int = signal.SIGKILL) -> None:
    """Have the signal sent to the process `owner`, or to the process group `-owner`. Raises OSError."""
    fcntl.fcntl(reading, fcntl.F_SETOWN, owner)
    fcntl.fcntl(reading, fcntl.F_SETSIG, number)
    fcntl.fcntl(reading, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)


def is_held(reading: int) -> bool:
    """Whether an armed lifeline has a writer. One that had none when it was armed sends no signal."""
    try:
        os.read(reading, 1)
    except BlockingIOError:
        return True
    return False


def is_supported() -> bool:
    """Try a lifeline with a harmless signal, because an emulator may accept the calls and then send nothing."""
    reading, writing = os.pipe()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    arm(reading, os.getpid(), signal.SIGUSR1)
    os.close(writing)
    arrived = signal.sigtimedwait({signal.SIGUSR1}, 1)
    os.close(reading)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return arrived is not None
