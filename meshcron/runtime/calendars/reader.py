"""Parses calendar files in a child process with time and memory limits, so that the event loop is not blocked."""

from __future__ import annotations

import asyncio
import signal
import sys
from contextlib import suppress

import msgspec

from meshcron.core.schedule.calendars import calendar_body, day_of, is_icalendar
from meshcron.domain.constants import HOUR_US
from meshcron.errors import InvalidRequest, RestartNeeded
from meshcron.runtime.installation import Sources

CPU_SECONDS_MAX = 4
"""CPU time limit of the child process. It is below the 6 s timeout of a request that was forwarded to the leader."""

WALL_SECONDS_MAX = 25.0
"""Timeout of a conversion, including the wait for other files. It is below the CLI's request timeout of 30 s."""

MEMORY_BYTES_MAX = 256 * 1024 * 1024
"""The address space limit of the child process."""

SHORT_LIST_CHARS = 4096
"""A list of dates up to this length is parsed in the agent itself, which takes a few milliseconds."""

RECENT_US = 31 * 24 * HOUR_US
"""How long into a new year the previous year's dates are kept, because its last runs may still be caught up."""

SIMPLIFY = "remove past years and events that repeat very often, or use a list with one date on each line"

NOT_UTF_8 = 'some characters are unreadable, because the file is not UTF-8: save it as UTF-8, in Excel as "CSV UTF-8"'
"""For a text with U+FFFD. Dates are ASCII, so that is usually in a name, and no reason to refuse the days."""

_INTERFACE = Sources("runtime/calendars/reader.py")


class Request(msgspec.Struct, frozen=True):
    """The input of the child process: a calendar file and the resource limits."""

    text: str
    first_year: int
    cpu_seconds: int
    memory_bytes: int


class Reply(msgspec.Struct, frozen=True):
    """The output of the child process: the stored form of a calendar, or an error (`why` and `hint`)."""

    body: str = ""
    warnings: tuple[str, ...] = ()
    why: str = ""
    hint: str = ""


class CalendarReader:
    """Parses calendar files in one child process at a time, so that concurrent requests do not multiply the memory
    use."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()

    async def read(self, text: str, now_wall_us: int) -> tuple[str, tuple[str, ...]]:
        """Convert a calendar file into its stored form, and return that with any warnings. Raises InvalidRequest."""
        notes = (NOT_UTF_8,) if "\ufffd" in text else ()
        try:
            body, warnings = await self._convert(text, now_wall_us)
        except InvalidRequest as error:
            raise InvalidRequest("text", error.why, ". Also, ".join((error.hint, *notes))) from None
        return body, (*warnings, *notes)

    async def _convert(self, text: str, now_wall_us: int) -> tuple[str, tuple[str, ...]]:
        if len(text) <= SHORT_LIST_CHARS and not is_icalendar(text):
            return calendar_body(text), ()
        request = Request(text, day_of(now_wall_us - RECENT_US).year, CPU_SECONDS_MAX, MEMORY_BYTES_MAX)
        try:
            async with asyncio.timeout(WALL_SECONDS_MAX), self._turn:
                reply = await _ask_child(request)
        except TimeoutError:
            why = f"parsing timed out after {WALL_SECONDS_MAX:g} s"
            raise InvalidRequest("text", why, "the machine is busy: try again later") from None
        except OSError as error:
            why = f"cannot start the process that reads calendars: {error.strerror}"
            raise InvalidRequest("text", why, "try again later") from None
        if reply.why:
            raise InvalidRequest("text", reply.why, reply.hint)
        return reply.body, reply.warnings


async def _ask_child(request: Request) -> Reply:
    if not _INTERFACE.are_unchanged():
        raise RestartNeeded
    pipe = asyncio.subprocess.PIPE
    command = (sys.executable, "-P", "-m", "meshcron.runtime.calendars.child")
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=pipe)
    try:
        output, errors = await process.communicate(msgspec.json.encode(request))
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    if process.returncode == 0:
        return msgspec.json.decode(output, type=Reply)
    if process.returncode in {-signal.SIGKILL, -signal.SIGXCPU}:
        return Reply(why=f"needs more than {request.cpu_seconds} s of processor time", hint=SIMPLIFY)
    if b"MemoryError" in errors:
        return Reply(why=f"needs more than {request.memory_bytes >> 20} MiB of memory", hint=SIMPLIFY)
    cause = errors.decode(errors="replace").strip().rpartition("\n")[2][:200] or f"exit code {process.returncode}"
    hint = "install meshcron again" if b"ModuleNotFoundError" in errors else SIMPLIFY
    return Reply(why=f"the process that reads calendars failed: {cause}", hint=hint)
