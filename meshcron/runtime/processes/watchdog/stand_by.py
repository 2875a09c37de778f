"""The agent's side of the watchdog: a shell that reads a pipe.

The agent's exit or death closes the pipe, and the shell then becomes program.py.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import structlog

from meshcron.runtime.processes.host.environment import public_environment
from meshcron.runtime.processes.trampoline import SHELL
from meshcron.runtime.processes.watchdog.locks import agent_lock, holding, is_locked, live_outputs, watchdog_lock

_STAND_BY = 'exec 3<&0; { read -r _ || exec "$PYTHON" -P -m "$MODULE" "$ROOT" "$BYTES"; } <&3 3<&- &'
"""A line on standard input dismisses the shell. It runs in the background, so that the agent has no child to watch.

The arguments are in variables, so that a job's `pgrep -f watchdog` does not find the shell.
"""

_MODULE = f"{__package__}.program"
"""After an upgrade this is the next release's program. So its name and its arguments must not change."""

HAND_OVER_SECONDS = 10.0
"""How long a starting agent waits for the program to exit. That takes 0.1 s once it has loaded its modules."""

_log = structlog.get_logger(__name__)


@contextmanager
def guarded(root: Path, output_bytes_max: int) -> Iterator[None]:
    """Take the executions below `root` over from the watchdog, and leave them to a new one when the block ends.

    Blocks while it takes over. Raises OSError.
    """
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    shell = _StandBy(root, output_bytes_max)
    is_needed = True
    try:
        with holding(agent_lock(root)):
            if is_locked(watchdog_lock(root), HAND_OVER_SECONDS):
                _log.warning("the watchdog of the last start has not exited yet")
            shell.start()
            yield
            is_needed = bool(live_outputs(root))
    finally:
        shell.release(is_needed=is_needed)


class _StandBy:
    """The shell that waits for the end of the agent."""

    def __init__(self, root: Path, output_bytes_max: int) -> None:
        self._variables = {
            "PYTHON": sys.executable,
            "MODULE": _MODULE,
            "ROOT": str(root),
            "BYTES": str(output_bytes_max),
        }
        self._pipe = -1

    def start(self) -> None:
        """Start the shell. The agent runs its jobs even if that fails."""
        reading, self._pipe = os.pipe2(os.O_CLOEXEC)
        try:
            subprocess.run(
                [SHELL, "-c", _STAND_BY, "meshcron"],
                stdin=reading,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                env=public_environment() | self._variables,
                start_new_session=True,
                check=True,
            )
        except (OSError, subprocess.CalledProcessError) as error:
            text = "cannot start the watchdog, which enforces timeouts without the agent; raise ulimit -u or TasksMax"
            _log.warning(text, why=str(error))
        finally:
            os.close(reading)

    def release(self, *, is_needed: bool) -> None:
        """Let the shell start the program, or dismiss it. A shell that somebody has killed is replaced first."""
        if self._pipe < 0:
            return
        try:
            os.write(self._pipe, b"." if is_needed else b"\n")  # only a whole line dismisses it
        except BrokenPipeError:
            if is_needed:
                os.close(self._pipe)
                self.start()
        os.close(self._pipe)
