"""Sends notifications by mail, webhook or Apprise.

Start with `sender.py`; this module defines the delivery error and classifies failures as temporary or permanent.
"""

from datetime import UTC
from email.utils import parsedate_to_datetime

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import SendResult

RETRY_AFTER_SECONDS_MAX = 24 * 60 * 60
"""Upper limit for a receiver's Retry-After: one day, after which a message expires anyway."""


class Undelivered(Exception):
    """A receiver did not accept a notification. The message gives the reason, on one line and without secrets."""

    def __init__(
        self,
        error: str,
        *,
        is_refused: bool = False,
        may_be_refused: bool = False,
        is_final: bool = False,
        is_partial: bool = False,
        retry_after_us: int = 0,
    ) -> None:
        """`is_refused` means that the receiver will never accept this message, but may accept a shorter one.

        `may_be_refused` means the same only if it does accept a shorter one. Otherwise the error is temporary.
        For the other arguments see SendResult.
        """
        super().__init__(error)
        self.may_be_refused = is_refused or may_be_refused
        self.result = SendResult(
            error, is_final=is_final or is_refused, retry_after_us=retry_after_us, is_partial=is_partial
        )


def is_permanent_http(status: int) -> bool:
    """Whether an HTTP status is a permanent error: any 4xx except timeout (408) and rate limit (429)."""
    return status // 100 == 4 and status not in {408, 429}


def is_permanent_smtp(code: int) -> bool:
    """Whether an SMTP reply is a permanent error (RFC 5321, section 4.2.1)."""
    return code // 100 == 5


def retry_after_us(header: str, wall_us: int) -> int:
    """Parse a `Retry-After` header, given as seconds or as a date, into a delay. Returns 0 if the header is invalid."""
    try:
        if header.replace(".", "", 1).isdecimal():
            seconds = float(header)
        else:
            date = parsedate_to_datetime(header)
            seconds = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - wall_us / SECOND_US
    except ValueError, OverflowError:
        return 0
    return round(max(0, min(seconds, RETRY_AFTER_SECONDS_MAX)) * SECOND_US)
