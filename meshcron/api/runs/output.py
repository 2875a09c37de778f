"""Serves the raw output of an execution: whole, from an offset, or live."""

from __future__ import annotations

import codecs
from contextlib import nullcontext
from http import HTTPStatus
from typing import Annotated, Any, ClassVar

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import EVENTS, TEXT, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.api.runs.runs import OVER_HEADER
from meshcron.domain.model import Execution
from meshcron.errors import NoLeader
from meshcron.formats.api_constants import OFFSET, OVER, TAIL_OF
from meshcron.service.reads.executions import read_output
from meshcron.service.schema import fields, views
from meshcron.service.schema.execution_json import execution_json
from meshcron.service.schema.json_types import about
from meshcron.service.schema.without_work import hide_in_reasons
from meshcron.service.service import COMMIT_WAIT_SECONDS
from meshcron.service.sources import OutputChunk

CHUNK_BYTES = 64 * 1024
"""How much output is read and sent in one loop iteration."""

POLL_SECONDS_MIN = 0.05
POLL_SECONDS_MAX = 0.5
"""The polling interval while a client follows an output. It is shortest right after new output."""

COMMENT_SECONDS = 15.0
"""An event stream gets a comment after this much silence. Otherwise proxies consider it dead."""


ENDED = "0"
"""The prefix for the id of the `end` event. The id is still the offset as a number, but differs from every `output` id.
An EventSource reconnects after each close and sends its last id. The prefix shows that it has already seen the end."""

TEXT_HEADER = "text/plain; charset=UTF-8"
EVENTS_HEADER = "text/event-stream"


class OutputHandler(Handler):
    STREAMS: ClassVar = True

    @operation(
        Section.EXECUTIONS,
        "viewer",
        "Read or follow the output of an execution",
        Parameter("offset", Annotated[int, about("The position of the first byte.", 0)]),
        Parameter("follow", Annotated[bool, about("Stream the output until the execution ends.")]),
        Parameter("piece", Annotated[bool, about("Return one chunk of at most 64 KiB.")]),
        Parameter("Last-Event-ID", Annotated[str, about("Resume after this event.")], "header"),
        OVER_HEADER,
        Parameter(OFFSET, Annotated[int, about("The offset of the next chunk.")], "response"),
        Parameter(TAIL_OF, Annotated[int, about("The size of the output, if only its end is available.")], "response"),
        statuses=(200, 204),
        produces={TEXT: str, EVENTS: Any},
        job_tokens=True,
    )
    async def get(self, name: str, execution_id: str) -> None:
        """Sends the raw bytes, or events for `Accept: text/event-stream`. An event's id is the offset to resume at."""
        found = self.context.service.execution(fields.name(name, "name"), execution_id)
        as_events = EVENTS_HEADER in self.request.headers.get("Accept", "")
        if as_events and self._has_seen_end():
            self.set_status(HTTPStatus.NO_CONTENT)  # this stops an EventSource from reconnecting
            return
        offset = self._offset(as_events)
        follow = bool(self.query.flag("follow"))
        # Read the first chunk before any header is sent, so that an error can still get a proper response.
        first = await self._chunk(found, offset)
        self.stream_as(EVENTS_HEADER if as_events else TEXT_HEADER)
        if first.is_tail:
            self.set_header(TAIL_OF, str(found.output_bytes))
        if self.request.method == "HEAD":
            return
        is_forwarded = bool(self.auth_result.via)  # forwarding waits for the whole response, so it cannot stream
        if not as_events and (self.query.flag("piece") or (follow and is_forwarded)):
            self.set_header(OVER, "true" if first.ended else "false")
            self.set_header(OFFSET, str(first.next_offset))
            self.finish(first.data)
            return
        follow = follow and not is_forwarded
        with self.context.followers.admit() if follow and not first.ended else nullcontext():
            if as_events:
                await self._send_events(name, found, first, follow=follow)
            else:
                await self._send_bytes(found, first, follow=follow)

    async def _chunk(self, found: Execution, offset: int) -> OutputChunk:
        return await read_output(self.context.service, self.context.forwarder, found, offset, CHUNK_BYTES)

    def _has_seen_end(self) -> bool:
        given = self.request.headers.get("Last-Event-ID", "")
        return given.isascii() and given.isdecimal() and len(given) > 1 and given.startswith(ENDED)

    def _offset(self, as_events: bool) -> int:
        resumed = self.request.headers.get("Last-Event-ID", "")
        if as_events and resumed.isascii() and resumed.isdecimal():
            return fields.whole(0, 2**53)(int(resumed[:20]), "Last-Event-ID")
        return self.query.whole("offset") or 0

    async def _send_bytes(self, found: Execution, chunk: OutputChunk, *, follow: bool) -> None:
        pause = POLL_SECONDS_MIN
        while True:
            if chunk.data:
                self.write(chunk.data)
                pause = POLL_SECONDS_MIN
            if chunk.ended or (not chunk.data and not follow):
                return
            if not await self.flush_to_client():
                return
            if not chunk.data:
                if await self.pause(pause):
                    return
                pause = min(pause * 2, POLL_SECONDS_MAX)
            chunk = await self._chunk(found, chunk.next_offset)

    async def _send_events(self, name: str, found: Execution, chunk: OutputChunk, *, follow: bool) -> None:
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        pause, silent_seconds = POLL_SECONDS_MIN, 0.0
        while True:
            text = decoder.decode(chunk.data, final=chunk.ended)
            if text:
                # The id excludes an incomplete character, so a client that resumes there gets the whole character.
                self._event("output", chunk.next_offset - len(decoder.getstate()[0]), {"output": text})
                pause, silent_seconds = POLL_SECONDS_MIN, 0.0
            elif silent_seconds >= COMMENT_SECONDS:
                self.write(b": still running\n\n")
                silent_seconds = 0.0
            if chunk.ended:
                await self._send_end(name, found, chunk.next_offset, follow=follow)
                return
            if not await self.flush_to_client() or (not chunk.data and not follow):
                return
            if not chunk.data:
                if await self.pause(pause):
                    return
                silent_seconds += pause
                pause = min(pause * 2, POLL_SECONDS_MAX)
            chunk = await self._chunk(found, chunk.next_offset)

    async def _send_end(self, name: str, found: Execution, offset: int, *, follow: bool) -> None:
        """Sends the `end` event once the result is committed and on this agent's disk. The process ends before that.

        With `follow`, waits as long as a write would. Then raises NoLeader, so that the stream breaks off and the
        client reconnects.
        """
        deadline, pause = self.context.monotonic() + COMMIT_WAIT_SECONDS, POLL_SECONDS_MIN
        name = self.context.service.job_name(found.uid) or name  # the job may have been renamed during the run
        while not (ending := self.context.service.execution(name, found.public_id)).status.final:
            if not follow or not await self.flush_to_client():
                return
            if self.context.monotonic() >= deadline:
                raise NoLeader("the cluster has not stored the result of this execution yet; try again")
            if await self.pause(pause):
                return
            pause = min(pause * 2, POLL_SECONDS_MAX)
        shown = execution_json(ending, name, output="")
        self._event("end", f"{ENDED}{offset}", hide_in_reasons(shown) if self.has_job_token else shown)

    def _event(self, kind: str, event_id: int | str, value: object) -> None:
        self.write(f"event: {kind}\nid: {event_id}\ndata: ".encode() + views.encode(value) + b"\n\n")
