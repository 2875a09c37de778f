"""Which failed disk writes cause an alert."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshcron.domain.notices import Message, Receiver, SendResult
from meshcron.runtime.notify.disk_alert import DiskAlert
from meshcron.runtime.notify.text import title
from meshcron.runtime.processes.host.disk import DataDisk
from tests.unit import virtual_time

FULL, READ_ONLY = "The disk of nas is full", "The disk of nas is read-only"


@pytest.mark.parametrize(
    ("at_start", "at_failure", "has_reserve", "titles"),
    [
        ("free", "read-only", False, [READ_ONLY]),
        ("full", "read-only", True, [FULL, READ_ONLY]),
        ("free", "full", False, [FULL]),
        ("free", "full", True, [FULL]),
        ("full", "full", False, []),
        ("free", "free", False, []),
    ],
)
def test_a_disk_that_becomes_full_or_read_only_causes_one_alert(
    monkeypatch: pytest.MonkeyPatch, at_start: str, at_failure: str, has_reserve: bool, titles: list[str]
) -> None:
    """A disk that was already full at the start causes no alert, and neither does a write that fails for another
    reason. Otherwise a restart loop would send an alert every few seconds."""
    sent: list[str] = []

    def set_disk(state: str) -> None:
        free, flags = 0 if state == "full" else 100, os.ST_RDONLY if state == "read-only" else 0
        disk = SimpleNamespace(
            f_frsize=2**20, f_bavail=free, f_bfree=free, f_files=0, f_favail=0, f_ffree=0, f_flag=flags
        )
        monkeypatch.setattr(os, "statvfs", lambda _: disk)

    async def deliver(message: Message, _: Receiver) -> SendResult:
        sent.append(title(message.notices))
        return SendResult()

    set_disk(at_start)
    alert = DiskAlert("nas", Path("/data"), DataDisk(Path("/data")).is_full)
    receiver = Receiver(kind="webhook", to="http://127.0.0.1/hook", on=("machine_down",))
    alert.deliver_with(lambda: {"ops": receiver}, deliver)

    async def fail() -> None:
        if has_reserve:
            alert.reserve_released(1, lambda: "first")
        set_disk(at_failure)
        alert.write_failed(2, lambda: "second")
        await alert.close()

    asyncio.run(fail())
    assert sent == titles


def test_only_the_deferred_recipients_of_an_alert_are_retried() -> None:
    addresses: list[str] = []

    async def deliver(message: Message, _: Receiver) -> SendResult:
        addresses.append(message.to)
        return SendResult() if message.to else SendResult("450 greylisted", deferred=("ann",))

    alert = DiskAlert("nas", Path("/data"), lambda: False)
    alert.deliver_with(lambda: {"ops": Receiver(kind="mail", to="ann, bob", on=("machine_down",))}, deliver)

    async def fail() -> None:
        alert.reserve_released(1, lambda: "first")
        await asyncio.sleep(60)
        await alert.close()

    virtual_time.run(fail())
    assert addresses == ["", "ann"]
