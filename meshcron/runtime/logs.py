"""Writes the agent's log to standard error, as text or JSON, and its start-up messages to standard output."""

from __future__ import annotations

import logging
import os
import select
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TextIO, cast

import structlog

from meshcron import systemd

STDOUT_FD = 1
STDERR_FD = 2

NOTICE = "some log lines could not be written"
"""The message that is logged, with the number of lost lines, once the log is writable again."""

UNKNOWN_CERTIFICATE = "ALERT_CERTIFICATE_UNKNOWN"
"""Chromium sends this for each new connection to a self-signed certificate, also after the user has accepted it."""


class LogFile:
    """A log destination that never blocks.

    A line that cannot be written at once is dropped, for example if the pipe is full, the terminal is closed, or the
    disk is full. Losing lines is better than losing leadership because of a blocked log.
    """

    def __init__(self, fd: int = STDERR_FD, notice: Callable[[int], str] | None = None) -> None:
        """`notice` formats a line with the number of lost lines. Without it, losses are not reported."""
        self._fd = fd
        self._notice = notice
        self._ready = select.poll()
        self._ready.register(fd, select.POLLOUT)
        self._alone = threading.Lock()
        self._lost = 0
        self._cut = False

    def write(self, text: str) -> int:
        """Write a line, or drop it if the write would block. If earlier lines were dropped, report that first.

        Nothing is buffered, so a failure leaves no data behind that could fail again.
        """
        with self._alone:  # otherwise two threads would rely on the same free space in a pipe
            if self._lost and self._notice and self._takes_more() and self._written(self._notice(self._lost)):
                self._lost = 0
            if not self._written(text):
                self._lost += 1
        return len(text)

    def flush(self) -> None:
        """Do nothing, because `write` does not buffer."""

    def _written(self, text: str) -> bool:
        data = left = b"\n" * self._cut + text.encode("utf-8", "backslashreplace")
        with suppress(OSError):
            # A writable pipe takes PIPE_BUF bytes without blocking (pipe(7)), a socket more. O_NONBLOCK would affect
            # every process that shares the descriptor.
            while left and self._takes_more():
                left = left[os.write(self._fd, left[: select.PIPE_BUF]) :]
        if len(left) < len(data):
            self._cut = bool(left)
        return not left

    def _takes_more(self) -> bool:
        return any(event & select.POLLOUT for _, event in self._ready.poll(0))


def non_blocking(fd: int) -> int:
    """Return a new non-blocking descriptor if `fd` is a terminal, otherwise `fd` itself.

    Polling is not enough for a terminal: it counts as writable when it has space for one character, and the rest of the
    line would block.
    """
    try:
        return os.open(os.ttyname(fd), os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:  # not a terminal, or another user's terminal
        return fd


def print_line(text: str) -> None:
    """Print a line on standard output. Like a log line, it is dropped if it cannot be written."""
    LogFile(non_blocking(STDOUT_FD)).write(f"{text}\n")


def to_terminal() -> bool:
    """Whether standard output is a terminal."""
    return os.isatty(STDOUT_FD)


def configure_logs(level: str, form: str) -> None:
    """Send log lines of at least `level` to standard error; `form` is "text" or "json".

    Log lines of libraries go there too, in their own format.
    """
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer()
        if form == "json"
        else structlog.dev.ConsoleRenderer(
            colors=os.isatty(STDERR_FD), exception_formatter=structlog.dev.plain_traceback
        )
    )
    in_journal = systemd.is_journal(STDERR_FD)
    processors: list[structlog.typing.Processor] = [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        _for_journal(renderer) if in_journal else renderer,
    ]

    def notice(lines_lost: int) -> str:
        event: Any = {"event": NOTICE, "lines_lost": lines_lost}
        for processor in processors:  # bypass structlog, which is in the middle of writing a line
            event = processor(None, "warning", event)
        return f"{event}\n"

    file = cast("TextIO", LogFile(non_blocking(STDERR_FD), notice))
    structlog.configure(
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=structlog.WriteLoggerFactory(file),
    )
    logging.lastResort = logging.StreamHandler(file)
    logging.lastResort.setLevel(logging.WARNING)  # like Python's default handler, which writes to sys.stderr
    logging.lastResort.addFilter(lambda record: UNKNOWN_CERTIFICATE not in record.getMessage())
    if in_journal:
        logging.lastResort.setFormatter(_JournalFormatter())


def _for_journal(renderer: structlog.typing.Processor) -> structlog.typing.Processor:
    def render(logger: object, method: str, event: structlog.typing.EventDict) -> str:
        level = event["level"]  # the renderer removes it
        return systemd.with_priority(level, str(renderer(logger, method, event)))

    return render


class _JournalFormatter(logging.Formatter):
    """Adds the journal priority prefix to the warnings and errors that libraries log."""

    def format(self, record: logging.LogRecord) -> str:
        return systemd.with_priority("error" if record.levelno >= logging.ERROR else "warning", super().format(record))
