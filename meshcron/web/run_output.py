"""Reads the end of an execution's output for the page of its run."""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.excerpts import error_at
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import FAILURES
from meshcron.errors import NoLeader
from meshcron.pacing import paced
from meshcron.service.forwarder import Forwarder
from meshcron.service.reads.executions import read_output
from meshcron.service.service import Service
from meshcron.service.sources import OutputChunk
from meshcron.web.widgets import ansi
from meshcron.web.widgets.markup import Markup

OUTPUT_BYTES = 256 * 1024
"""The page shows this many bytes from the end of an output. The rest is a download."""

OUTPUT_LINES = 10_000
"""The most lines that the page shows of those bytes. It is rendered in one step, during which no job starts."""

LONG_LINE_BYTES = 4096
"""If those bytes begin within a line, such as a progress bar, this much of its end is shown. Less is dropped."""

BLOCK_LINES = 250
"""The lines of one list element. A browser lays out only the lists in view; all lines can take it many seconds."""

READ_BYTES_MAX = 16 * 1024 * 1024
"""The most bytes that are read to count the lines, and to find the end of a running output, whose length is unknown.
It exceeds the default of `output_max`."""

CHUNK_BYTES = 256 * 1024


class ShownOutput(Struct, frozen=True, kw_only=True):
    """The end of an output."""

    lines: list[Markup] = []
    lines_before: int = 0
    """The number of earlier lines that were read, and are not shown."""
    is_counted: bool = True
    """False if a part of the output was not read, so that it can have more lines than these."""
    next_offset: int = 0
    """The offset at which a live page continues: the start of the first line that has not ended."""
    is_truncated: bool = False
    """True if the beginning is omitted."""
    error: str = ""
    """Why the output cannot be read."""
    error_line: int = 0
    """The number of the line that explains a failure; 0 = none."""
    is_line_open: bool = False
    """True if the last line has not ended, so that a live page replaces it."""


async def read_end(service: Service, forwarder: Forwarder | None, execution: Execution) -> ShownOutput:
    """Reads an output from the machine that has it, and keeps its end."""
    if execution.node_id in service.offline():
        return await _stored_output(execution, f"{execution.agent} is offline")
    offset = execution.output_bytes - OUTPUT_BYTES if execution.output_bytes > READ_BYTES_MAX else 0
    content, read, line_ends = b"", 0, 0
    try:
        while read < READ_BYTES_MAX:
            chunk = await read_output(service, forwarder, execution, offset, CHUNK_BYTES)
            if chunk.is_tail or (offset and not read and not chunk.data):
                why = "was not kept" if execution.is_ping else "is on an unreachable machine or was not kept"
                return await _stored_output(execution, f"The beginning {why}")
            content, offset = (content + chunk.data)[-OUTPUT_BYTES:], chunk.next_offset
            read, line_ends = read + len(chunk.data), line_ends + chunk.data.count(b"\n")
            if chunk.ended or not chunk.data:
                break
    except NoLeader as error:
        if execution.status.final:
            return await _stored_output(execution, f"{execution.agent} is unreachable")
        return ShownOutput(error=str(error))
    open_bytes = len(content.rpartition(b"\n")[2])
    is_cut = len(content) < offset
    shown = _last_lines(_trim_cut_line(content) if is_cut else content)
    lines, lines_before = await _lines(shown.decode("utf-8", "replace")), line_ends - shown.count(b"\n")
    return ShownOutput(
        lines=lines,
        lines_before=lines_before,
        is_counted=read >= offset,
        next_offset=offset - open_bytes,
        is_truncated=is_cut or len(shown) < len(content),
        error_line=_error_line(execution, lines_before + len(lines)),
        is_line_open=open_bytes > 0,
    )


def _trim_cut_line(content: bytes) -> bytes:
    """Drops the first line, whose beginning is missing. The end of a long line stays, because an error may be there."""
    cut_line, newline, whole_lines = content.partition(b"\n")
    if len(cut_line) < LONG_LINE_BYTES:
        return whole_lines
    continuation_bytes = bytes(range(0x80, 0xC0))  # the rest of a UTF-8 character that was cut
    return cut_line[-LONG_LINE_BYTES:].lstrip(continuation_bytes) + newline + whole_lines


def _last_lines(content: bytes) -> bytes:
    earlier, *last = content.removesuffix(b"\n").rsplit(b"\n", OUTPUT_LINES)
    return content[len(earlier) + 1 :] if len(last) == OUTPUT_LINES else content


async def _lines(text: str) -> list[Markup]:
    return [line async for line in paced(ansi.coloured(text.removesuffix("\n")))] if text else []


async def _stored_output(execution: Execution, why: str) -> ShownOutput:
    """The end of an output that was stored with the result, if any. `why` explains that the rest is missing."""
    lines, error = await _lines(execution.output_tail), ""
    if OutputChunk.recorded(execution).is_tail:
        error = f"{why}, so only the end of the output is available."
    elif execution.status in {Status.RUNNING, Status.LOST} and not lines:
        error = f"{why}, so the output is not available."
    return ShownOutput(lines=lines, error=error, error_line=_error_line(execution, len(lines)))


def _error_line(execution: Execution, line_count: int) -> int:
    """The number of the line that other pages show as the error. The page and the recorded tail end alike."""
    tail = execution.output_tail.removesuffix("\n").split("\n")
    at = error_at(tail) if execution.status in FAILURES else None
    return 0 if at is None else line_count - len(tail) + at + 1
