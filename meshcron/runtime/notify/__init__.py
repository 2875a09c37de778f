"""Sends notifications."""

from meshcron.domain.notices import SendResult


class Undelivered(Exception):
    """The receiver did not accept the message. The text says why, on one line and without secrets."""

    def __init__(self, error: str, *, is_refused: bool = False) -> None:
        """`is_refused`: the receiver will never accept this message, but it may accept a shorter one."""
        super().__init__(error)
        self.is_refused = is_refused
        self.result = SendResult(error, is_final=is_refused)


def is_permanent_http(status: int) -> bool:
    """Whether the same request would fail again: a client error, except for a timeout and a rate limit."""
    return status // 100 == 4 and status not in {408, 429}


def is_permanent_smtp(code: int) -> bool:
    """Whether an SMTP reply is a permanent error (RFC 5321, section 4.2.1)."""
    return code // 100 == 5
