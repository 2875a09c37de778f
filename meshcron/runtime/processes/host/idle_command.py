"""Runs the command of the configuration key `when_idle`, and remembers whether it has failed."""

from __future__ import annotations

import asyncio
import subprocess
import tempfile
from collections.abc import Callable

import structlog

from meshcron.runtime.processes.host.environment import public_environment
from meshcron.runtime.processes.host.oom import OOM_SCORES

SHOWN_BYTES = 300
"""How much of the output of a failed command is shown."""

POLL_SECONDS = 0.1
"""How often to check whether the command has exited. A thread that waits for it would block the agent's shutdown."""

log = structlog.get_logger("meshcron")


class IdleCommand:
    """The command runs as the agent's user. It has no timeout, because it may return only after the next resume."""

    def __init__(self, command: str, on_failure: Callable[[], None]) -> None:
        self._command = command
        self._on_failure = on_failure
        self._failure = ""

    def warning(self) -> str:
        """Return a warning if the last run has failed; otherwise ""."""
        return self._failure and f"when_idle failed, so this machine stayed on: {self._failure}"

    async def run(self) -> None:
        log.info("this machine is idle: running when_idle", command=self._command)
        try:
            self._failure = await self._attempt()
        except OSError as error:
            self._failure = f"cannot start it: {error.strerror}"
        if self._failure:
            log.warning("when_idle failed; it runs again after idle_after", why=self._failure)
            self._on_failure()

    async def _attempt(self) -> str:
        """Return why the command has failed, or ""."""
        with tempfile.TemporaryFile() as output:  # not a pipe, which a background process would keep open
            process = subprocess.Popen(  # noqa: ASYNC220 - in the agent's session, so the Reaper leaves it alone
                OOM_SCORES.as_job(["/bin/sh", "-c", self._command]),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                env=public_environment(),
            )
            while (code := process.poll()) is None:  # noqa: ASYNC110 - see POLL_SECONDS
                await asyncio.sleep(POLL_SECONDS)
            output.seek(0)
            start = output.read(SHOWN_BYTES).decode("utf-8", "replace")
        text = "".join(filter(str.isprintable, " ".join(start.split())))
        ending = f"signal {-code}" if code < 0 else f"exit code {code}"
        return "" if code == 0 else f"{ending}: {text}" if text else ending
