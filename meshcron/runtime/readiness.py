"""Waits until a starting agent is ready: it accepts writes, and the cluster knows the API token of the local CLI."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from meshcron.core.agent import Agent
from meshcron.errors import StartRefused
from meshcron.files import LOCAL_FILE, exists
from meshcron.runtime.credentials import ADMIN_FILE
from meshcron.runtime.shutdown import Shutdown
from meshcron.runtime.status import AgentStatus

log = structlog.get_logger("meshcron")

READY_SECONDS = 30.0
"""The readiness timeout of a single-agent cluster.

It is usually ready within a second; a longer wait means that its disk hangs.
"""

ANNOUNCE_SECONDS = 1.0
"""After waiting this long for other agents, the agent writes `agent.json`, although it is not ready."""

LOG_WAIT_SECONDS = 5.0
"""After this time the agent logs what it waits for. The search for a cluster takes 2 s."""

READY_POLL_SECONDS = 0.002
"""The polling interval of the readiness check."""

WAITING_POLL_SECONDS = 0.1
"""The slower polling interval after `agent.json` is written. The other agents may be offline for days."""


class Readiness:
    """Waits for one agent to become ready."""

    def __init__(self, data_dir: Path, agent: Agent, status: AgentStatus) -> None:
        self._data_dir = data_dir
        self._agent = agent
        self._status = status

    async def wait(self, shutdown: Shutdown, announce: Callable[[], None]) -> None:
        """Wait until the agent is ready or shuts down. Raises StartRefused.

        In a single-agent cluster, the wait is only for the disk and has a timeout. With peers there is no timeout. In
        that case `announce` is called after ANNOUNCE_SECONDS, so that users can ask the agent what it is waiting for.
        """
        agent, began = self._agent, time.monotonic()
        announced = logged = logged_blocked = False
        while not shutdown.decided:
            waited = time.monotonic() - began
            if not announced and waited > ANNOUNCE_SECONDS and not agent.stands_alone:
                announce()
                announced = True
            is_blocked, why = self._status.is_blocked(), self._status.why_no_writes()
            is_news = not logged or (is_blocked and not logged_blocked)
            if why and is_news and waited > LOG_WAIT_SECONDS and not agent.stands_alone:
                log.info("not ready yet", why=why)
                logged, logged_blocked = True, is_blocked
            is_converting = agent.leading and self._status.is_converting()
            if not (why or is_converting) and (not agent.leading or self._is_known(self._data_dir / LOCAL_FILE)):
                self._drop_unused_token()
                return
            if waited > READY_SECONDS and agent.stands_alone and not is_converting:
                raise StartRefused(
                    f"{self._data_dir}: the disk did not respond within {READY_SECONDS:g} s; check the disk"
                )
            await asyncio.sleep(WAITING_POLL_SECONDS if announced else READY_POLL_SECONDS)
        if shutdown.failure:
            raise StartRefused(shutdown.failure)

    def _drop_unused_token(self) -> None:
        """Delete the admin token file if the cluster does not know that token.

        This happens when a new agent creates the token and then joins an existing cluster.
        """
        file = self._data_dir / ADMIN_FILE
        if exists(file) and self._agent.is_replica and not self._is_known(file):
            file.unlink()

    def _is_known(self, file: Path) -> bool:
        """Whether the cluster knows the token in a file. runtime/peers/local_token.py replaces an unknown local one."""
        digest = hashlib.sha256(file.read_text(encoding="ascii").strip().encode()).hexdigest()
        return self._agent.state.token_by_hash(digest) is not None
