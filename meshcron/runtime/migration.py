"""Runs the conversions of stored data that need the service (meshcron/migrations), as soon as this agent leads."""

from __future__ import annotations

import asyncio

import structlog

from meshcron.core.agent import Agent
from meshcron.errors import MeshcronError
from meshcron.migrations.health import derive_health
from meshcron.migrations.receivers import encrypt_receivers
from meshcron.runtime.tasks import Tasks
from meshcron.service.keyring import Keyring
from meshcron.service.service import Service

RETRY_SECONDS = 1.0

log = structlog.get_logger("meshcron")


class Migration:
    """Converts what is left to convert in this agent's first term as the leader, or in the next if that ends early."""

    def __init__(self, agent: Agent, service: Service, keyring: Keyring, tasks: Tasks) -> None:
        self._agent = agent
        self._service = service
        self._keyring = keyring
        self._tasks = tasks
        self._is_started = False

    def start_if_leading(self) -> None:
        """Call this after each write of the catalog. An agent begins to lead when it applies an entry, so that needs
        no timer."""
        if not self._is_started and self._agent.leading:
            self._is_started = True
            self._tasks.start("migration", self._convert())

    async def _convert(self) -> None:
        last_error = ""
        while self._agent.leading:
            try:
                await derive_health(self._service)  # first, because the API waits for it
                await encrypt_receivers(self._service, self._keyring)
            except MeshcronError as error:
                if str(error) != last_error:
                    log.warning("cannot convert the data of an older version yet", why=str(error))
                last_error = str(error)
                await asyncio.sleep(RETRY_SECONDS)
            else:
                return
        self._is_started = False
