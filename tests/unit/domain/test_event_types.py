"""The table of events is complete, and each row gives a message."""

from typing import get_args

import pytest

from meshcron.domain.event_types import EVENTS, RECEIVER_EVENTS, EventType
from meshcron.domain.notices import Message, Notice
from meshcron.runtime.notify.draft import Draft


def test_every_event_type_has_a_row():
    assert tuple(EVENTS) == get_args(EventType)


@pytest.mark.parametrize("event", RECEIVER_EVENTS)
def test_the_title_of_an_event_has_no_placeholder_of_another_scope(event):
    notice = Notice(event=event, job="dump" if EVENTS[event].scope == "job" else "", agent="db1", at_wall_us=1)
    title = Draft(Message(id="1", receiver="me", notices=(notice,)), "", "").render().title
    assert "{" not in title
