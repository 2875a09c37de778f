"""Sends notifications by mail, webhook or Apprise.

Start with `sender.py`; this module defines the delivery error and classifies failures as temporary or permanent.
"""

from datetime import UTC
from email.utils import parsedate_to_datetime
from http import HTTPStatus

from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.notices import SendResult

RETRY_AFTER_SECONDS_MAX = 24 * 60 * 60
"""Upper limit for a receiver's Retry-After: one day, after which a message expires anyway."""

LOGIN_RETRY_US = HOUR_US
"""The delay after a refused login. Servers lock an account, or ban an address, after a few failed logins."""

LOGIN_REPLIES = range(530, 540)
"""The SMTP replies for a missing or failed login (RFC 4954)."""

NEEDS_REPAIR = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND, HTTPStatus.GONE})
"""The HTTP statuses for wrong credentials or a wrong URL. The same message is accepted once they are corrected."""


class Undelivered(Exception):
    """A receiver did not accept a notification. The message gives the reason, on one line and without secrets."""

    def __init__(
        self,
        error: str,
        *,
        is_refused: bool = False,
        may_be_refused: bool = False,
        is_final: bool = False,
        deferred: tuple[str, ...] = (),
        retry_after_us: int = 0,
    ) -> None:
        """`is_refused` means that the receiver will never accept this message, but may accept a shorter one.

        `may_be_refused` means the same only if it does accept a shorter one. Otherwise the error is temporary.
        For the other arguments see SendResult.
        """
        super().__init__(error)
        self.may_be_refused = is_refused or may_be_refused
        self.result = SendResult(error, is_final or is_refused, retry_after_us, deferred)


def http_failure(error: str, status: int, delay_us: int, *, is_ping: bool = False) -> Undelivered:
    """Classify an HTTP error. `delay_us` is the response's `Retry-After`.

    A ping does not wait for a repair of its receiver, because it would be outdated by then, and delay the next ping.
    """
    is_busy = status in {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}
    if status // 100 == 4 and not is_busy and (is_ping or status not in NEEDS_REPAIR):
        return Undelivered(error, is_refused=True, retry_after_us=delay_us)
    if status == HTTPStatus.UNAUTHORIZED:
        return Undelivered(error, retry_after_us=LOGIN_RETRY_US)
    # A web application firewall returns 403 for suspicious text in a job's output.
    return Undelivered(error, may_be_refused=status == HTTPStatus.FORBIDDEN, retry_after_us=delay_us)


def smtp_failure(error: str, code: int) -> Undelivered:
    """Classify an SMTP reply that may be about the login, the addresses or the content."""
    if code in LOGIN_REPLIES:
        return Undelivered(error, retry_after_us=LOGIN_RETRY_US)
    return Undelivered(error, may_be_refused=is_permanent_smtp(code))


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
