"""Holds a notification before it is formatted, so that it can be formatted for each service's size limit."""

from __future__ import annotations

import sys
from typing import get_args

from msgspec import Struct

from meshcron.domain.event_types import EVENTS, Severity
from meshcron.domain.notices import Message, Notice
from meshcron.runtime.notify.outline import outlined
from meshcron.runtime.notify.text import Formatter, RenderedMessage, shortened

TITLE_BYTES_MAX = 200
"""Size limit of the title that is sent alone after a receiver has rejected the full message."""


class Draft(Struct, frozen=True):
    """A notification message together with the settings needed to format it."""

    message: Message
    page: str
    """The URL of the web UI, or "" if there is none to link to."""
    timezone: str
    is_title_only: bool = False
    """Set after the receiver has rejected the full message, to send only the title."""

    def render(self, bytes_max: int | None = None) -> RenderedMessage:
        """Format the title and the body. The body has at most `bytes_max` bytes of UTF-8, unless that is None.

        Do not call this on the event loop: a large message can take as long as the leader's lease.
        """
        rendered = outlined(self.message, self.page, self.timezone, sys.maxsize if bytes_max is None else bytes_max)
        if not self.is_title_only:
            return rendered
        title = shortened(rendered.title, TITLE_BYTES_MAX)
        return RenderedMessage(title, f"{title}\n")

    def url(self, notice: Notice) -> str:
        """Return the web UI link for one event of the message: its run, job or machine. Returns "" if there is none."""
        return Formatter(lambda: self.page).url(notice)

    def severity(self) -> Severity:
        """Return the Apprise notification type for the most serious event in the message."""
        return max((EVENTS[notice.event].severity for notice in self.message.notices), key=get_args(Severity).index)
