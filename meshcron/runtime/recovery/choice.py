"""Passes a user's choice from `meshcron recover` to an agent that keeps newer data after a rollback (core/rollbacks).

The agent creates a file while it waits. The command renames the file, which works whether the agent runs or not. The
file is empty, or names another replica that has kept even newer data.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import get_args

from meshcron.core.agent import Agent
from meshcron.domain.rollbacks import Choice
from meshcron.errors import StartRefused
from meshcron.files import exists
from meshcron.runtime.credentials import write_private
from meshcron.runtime.recovery.marker import RECOVERED_FILE
from meshcron.runtime.tasks import next_check
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import DataDirectory, machine_id
from meshcron.systemd import HOW_TO_START, see_log

WAITING_FILE = "newer-data"

CHOICES: tuple[Choice, ...] = get_args(Choice)

CHECK_SECONDS = 2.0
"""How often the agent checks whether it keeps newer data."""

POLL_SECONDS = 0.2
"""How often a waiting agent looks for the choice, and the command for its effect."""

DONE_SECONDS = 120.0
"""How long the command waits for the agent's restart, which applies the whole log."""

DONE: dict[Choice, str] = {
    "recover": "the cluster continues with this machine's data; the other replicas set theirs aside, and join again",
    "rejoin": 'this machine joins with the older data; "meshcron status" shows how to restore its newer jobs',
}


def _file_of(data_dir: Path, choice: Choice) -> Path:
    return data_dir / f"{WAITING_FILE}.{choice}"


def _files(data_dir: Path) -> list[Path]:
    return [data_dir / WAITING_FILE, *(_file_of(data_dir, choice) for choice in CHOICES)]


async def watch(data_dir: Path, agent: Agent, on_choice: Callable[[Choice], None]) -> None:
    """Offer the choice while the agent keeps newer data, and pass it on, until cancelled."""
    if not agent.keeps_newer_data:
        with suppress(OSError):  # a read-only disk is reported elsewhere
            for file in _files(data_dir):
                file.unlink(missing_ok=True)
    while not agent.keeps_newer_data:
        await next_check(CHECK_SECONDS)
    waiting, newer = data_dir / WAITING_FILE, None
    while True:
        with suppress(OSError):
            if not is_offered(data_dir) or (agent.keeper.newer_replica != newer and exists(waiting)):
                write_private(waiting, agent.keeper.newer_replica)
                newer = agent.keeper.newer_replica
            for choice in CHOICES:
                if exists(_file_of(data_dir, choice)):
                    on_choice(choice)
        await asyncio.sleep(POLL_SECONDS)


def is_offered(data_dir: Path) -> bool:
    """Whether the agent of a data directory keeps newer data."""
    return any(os.path.exists(file) for file in _files(data_dir))  # noqa: PTH110 - never raises


def choose(data_dir: Path, choice: Choice) -> str:
    """Pass the choice to the agent, and wait for the effect if it runs. Returns a report; raises StartRefused."""
    chosen = _file_of(data_dir, choice)
    try:
        offer = next((file for file in _files(data_dir) if exists(file)), None)
        if offer is None:
            raise StartRefused(f"nothing was changed: {data_dir} has no data that a rolled-back voter has lost")
        if choice == "recover" and (newer := offer.read_text(encoding="utf-8")):
            raise StartRefused(
                f"nothing was changed: {newer} has newer data; run the command there. If that machine is lost, "
                "restart this agent, and repeat the command"
            )
        is_running = _is_running(data_dir)
        offer.rename(chosen)
        if not is_running:
            return f"start the agent with {HOW_TO_START}; then {DONE[choice]}"
        until = time.monotonic() + DONE_SECONDS
        while exists(chosen) or exists(data_dir / RECOVERED_FILE):
            if time.monotonic() > until:
                raise StartRefused(f"the agent has not finished within {DONE_SECONDS:g} s; {see_log()}")
            time.sleep(POLL_SECONDS)
    except OSError as error:
        raise StartRefused(describe_error(error, data_dir)) from error
    return DONE[choice]


def _is_running(data_dir: Path) -> bool:
    with closing(DataDirectory(data_dir, machine_id())) as directory:
        try:
            directory.lock()
        except StartRefused:
            return True
    return False
