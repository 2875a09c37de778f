"""Sends notifications."""

from datetime import UTC
from email.utils import parsedate_to_datetime

from meshcron.domain.model import SECOND_US
from meshcron.domain.notices import SendResult

RETRY_AFTER_SECONDS_MAX = 24 * 60 * 60
"""A message expires after a day, so no receiver can ask for a longer pause."""


class Undelivered(Exception):
    """The receiver did not accept the message. The text says why, on one line and without secrets."""

    def __init__(
        self,
        error: str,
        *,
        is_refused: bool = False,
        is_final: bool = False,
        is_partial: bool = False,
        retry_after_us: int = 0,
    ) -> None:
        """`is_refused`: the receiver will never accept this message, but it may accept a shorter one. The others are as
        in SendResult."""
        super().__init__(error)
        self.is_refused = is_refused
        self.result = SendResult(
            error, is_final=is_final or is_refused, retry_after_us=retry_after_us, is_partial=is_partial
        )


def is_permanent_http(status: int) -> bool:
    """Whether the same request would fail again: a client error, except for a timeout and a rate limit."""
    return status // 100 == 4 and status not in {408, 429}


def is_permanent_smtp(code: int) -> bool:
    """Whether an SMTP reply is a permanent error (RFC 5321, section 4.2.1)."""
    return code // 100 == 5


def retry_after_us(header: str, wall_us: int) -> int:
    """The pause that the header `Retry-After` asks for, in seconds or as a date. 0 if the header is invalid."""
    try:
        if header.replace(".", "", 1).isdecimal():
            seconds = float(header)
        else:
            date = parsedate_to_datetime(header)
            seconds = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - wall_us / SECOND_US
    except (ValueError, OverflowError):
        return 0
    return round(max(0, min(seconds, RETRY_AFTER_SECONDS_MAX)) * SECOND_US)
