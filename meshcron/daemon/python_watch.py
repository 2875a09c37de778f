"""Restarts the service on the spare Python when an upgrade of the distribution replaces the system's Python.

The agent cannot just continue: its late imports and its helper programs, such as Apprise, need the same version.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import structlog

from meshcron import spare_python, systemd
from meshcron.runtime.installation import Sources
from meshcron.runtime.tasks import next_check

log = structlog.get_logger()

CHECK_SECONDS = 5.0
TRIAL_SECONDS_MAX = 60.0
RETRY_SECONDS_MAX = 3600.0

INTERPRETER = Path(sys.executable).resolve()
"""The file that this process was started from, such as /usr/bin/python3.15. A security update keeps its name."""

ENVIRONMENT = Sources(f"{sys.prefix}/pyvenv.cfg")
"""An installation for another Python changes this file. An upgrade of the distribution does not."""


async def watch_python(restart: Callable[[], None]) -> None:
    """Call `restart` when the Python was replaced, but only if another agent will start in place of this one."""
    if not _has_spare() or not systemd.restarts_agent():
        return
    delay = CHECK_SECONDS
    while True:
        await next_check(delay)
        if not _is_replaced():
            continue
        if await _program_starts():
            log.warning("the system's Python was replaced: the agent restarts, and running jobs continue")
            restart()
            return
        log.error("the system's Python was replaced, and the spare does not start", remedy=spare_python.remedy())
        delay = min(2 * delay, RETRY_SECONDS_MAX)


def _has_spare() -> bool:
    return not spare_python.in_use() and os.access(spare_python.PROGRAM, os.X_OK)


def _is_replaced() -> bool:
    """An installation leads to another Python too, but it decides about the restart itself: it may have --no-start."""
    if not INTERPRETER.exists():
        return True
    return Path(sys.executable).resolve() != INTERPRETER and ENVIRONMENT.are_unchanged()


async def _program_starts() -> bool:
    """Try the launcher. An upgrade with pip or pipx replaces it with a script that does not know the spare."""
    try:
        process = await asyncio.create_subprocess_exec(
            sys.argv[0], "--version", stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
    except OSError:
        return False
    try:
        async with asyncio.timeout(TRIAL_SECONDS_MAX):
            return await process.wait() == 0
    except TimeoutError:
        return False
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
