"""Formatting a large message must not block the event loop, on which the leader renews its lease."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.domain import excerpts
from meshcron.domain.notices import FORMATS, Receiver
from meshcron.runtime.notify.draft import Draft
from meshcron.runtime.notify.text import RenderedMessage
from tests.integration.notify.loopback import Hook, Mailbox
from tests.integration.notify.messages import FAILED, send
from tests.integration.notify.services import UptimeKuma

TRACEBACK = '  File "/srv/app/__init__.py", line 1, in <module>\n    connect()\n' * 55 + "OSError: db1 is down\n"

CHANNELS: dict[str, dict[str, Any]] = {
    **{name: {"kind": "webhook", "to": "{url}", "format": name} for name in FORMATS},
    "template": {"kind": "webhook", "to": "{url}", "template": '{"content": "{title} {text} {output}"}'},
    "healthchecks": {"kind": "ping", "to": "{url}"},
    "kuma": {"kind": "ping", "to": "{url}" + UptimeKuma.PATH},
    "mail": {"kind": "mail", "to": "ops@example.org"},
}
"""Apprise is missing, because it formats in a child process."""


def send_outage(channel: str, label: str) -> list[str]:
    """Send 45 failures, and return their outputs. Each output has `label`, so that no other test has scanned it."""
    notices = tuple(replace(FAILED, job=f"job{n}", output_tail=f"{label} {n}\n{TRACEBACK}") for n in range(45))
    with Hook() as hook, Mailbox() as box:
        receiver = Receiver(**CHANNELS[channel], server=f"127.0.0.1:{box.port}")
        assert send(replace(receiver, to=receiver.to.format(url=hook.url)), notices=notices) == ""
    assert len(hook.requests) + len(box.mails) == 1
    return [one.output_tail for one in notices]


@pytest.mark.parametrize("channel", CHANNELS)
def test_no_channel_formats_on_the_thread_of_the_event_loop(channel: str, monkeypatch: pytest.MonkeyPatch) -> None:
    render, is_on_loop = Draft.render, set[bool]()
    loop_thread = threading.current_thread()

    def watched(draft: Draft, bytes_max: int | None = None) -> RenderedMessage:
        is_on_loop.add(threading.current_thread() is loop_thread)
        return render(draft, bytes_max)

    monkeypatch.setattr(Draft, "render", watched)
    send_outage(channel, "threads")
    assert is_on_loop == {False}


@pytest.mark.parametrize("channel", CHANNELS)
def test_each_output_is_scanned_for_its_error_once(channel: str, monkeypatch: pytest.MonkeyPatch) -> None:
    error_at, scans = excerpts.error_at, Counter[str]()

    def counted(lines: Sequence[str]) -> int | None:
        scans["\n".join(lines)] += 1
        return error_at(lines)

    monkeypatch.setattr(excerpts, "error_at", counted)
    outputs = send_outage(channel, f"scans of {channel}")
    assert [scans[output] for output in outputs] == [1] * 45
