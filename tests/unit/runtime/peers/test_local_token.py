"""The task that keeps an agent's local token valid."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from meshcron.files import LOCAL_FILE
from meshcron.runtime.peers.local_token import LocalToken


async def run_loop(iterations: int) -> None:
    for _ in range(iterations):
        await asyncio.sleep(0)


@pytest.mark.parametrize("iterations", range(4))
def test_the_task_ends_if_it_is_cancelled_just_after_the_tokens_changed(tmp_path: Path, iterations: int) -> None:
    """A stopping agent cancels the task once, and then waits for it."""
    (tmp_path / LOCAL_FILE).write_text("secret\n")

    async def is_cancelled() -> bool:
        token = LocalToken(tmp_path, "node", MagicMock(), MagicMock(), MagicMock(), lambda: None)
        task = asyncio.create_task(token.keep_valid())
        await run_loop(10)
        token.tokens_changed()
        await run_loop(iterations)
        task.cancel()
        await run_loop(10)
        return task.cancelled()

    assert asyncio.run(is_cancelled())
