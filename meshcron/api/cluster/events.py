"""Streams change events, so that clients do not have to poll."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, ClassVar

from tornado.http1connection import HTTP1Connection

from meshcron.api.base.handler import AuthResult, Handler
from meshcron.api.base.operation import EVENTS, Section, operation
from meshcron.api.base.streams import ApiStream
from meshcron.errors import NoEvents

if TYPE_CHECKING:
    from meshcron.api.base.context import Context

BEGIN = b": each event identifies what changed\n\n"
"""Sent immediately, so that the client knows that the stream is open."""

UNSENT_BYTES_MAX = 64 * 1024
"""A client with more unsent bytes than this has stopped reading: the much larger kernel buffer is already full."""


class EventsHandler(Handler):
    """One subscriber."""

    STREAMS: ClassVar = True

    def initialize(self, context: Context, auth_result: AuthResult) -> None:
        super().initialize(context, auth_result)
        self._ended = asyncio.Event()

    @operation(
        Section.MONITORING, "viewer", "Stream changes to jobs, runs, members and the leader", produces={EVENTS: Any}
    )
    async def get(self) -> None:
        """Streams until the client disconnects or the agent stops. Raises NoEvents."""
        if self.auth_result.via:  # forwarding waits for the whole response, so it cannot stream
            here = self.context.settings.agent
            raise NoEvents(
                "the agent that you contacted is not a replica, so it cannot stream events", f"connect to {here}"
            )
        self.stream_as(EVENTS)
        if self.request.method == "HEAD":
            return
        self.context.changes.add(self)
        try:
            self.publish(BEGIN)
            await self._ended.wait()
        finally:
            self.context.changes.remove(self)

    def publish(self, data: bytes) -> None:
        """Sends data, or closes the connection of a client that does not read."""
        connection = self.request.connection
        assert isinstance(connection, HTTP1Connection)  # forwarded requests were rejected in get()
        stream = connection.stream
        if isinstance(stream, ApiStream) and stream.unsent_bytes > UNSENT_BYTES_MAX:
            stream.close()
            return
        self.write(data)
        self.flush()

    def end(self) -> None:
        self._ended.set()

    def on_connection_close(self) -> None:
        super().on_connection_close()
        self.end()
