"""Gives meshcron the `datetime` of a 32-bit machine, whose `time_t` ends in January 2038."""

from __future__ import annotations

import sys
from datetime import UTC, datetime, tzinfo
from typing import Self

import pytest


def _check(unix_seconds: float) -> None:
    if not -(2**31) <= unix_seconds < 2**31:
        raise OverflowError("timestamp out of range for platform time_t")


class _Time32Class(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, datetime)


class Datetime32(datetime, metaclass=_Time32Class):
    """Raises as CPython does wherever it calls libc: for a Unix time, and for the zone of the machine."""

    @classmethod
    def fromtimestamp(cls, timestamp: float, tz: tzinfo | None = None) -> Self:
        _check(timestamp)
        return super().fromtimestamp(timestamp, tz)

    def astimezone(self, tz: tzinfo | None = None) -> Self:
        if tz is None or self.tzinfo is None:
            _check(self.timestamp())
        return super().astimezone(tz)

    def timestamp(self) -> float:
        if self.tzinfo is None:
            _check(self.replace(tzinfo=UTC).timestamp())
        return super().timestamp()


def limit_time_to_32_bits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the class `datetime`, and constants of that class, in all modules of meshcron that are imported."""
    modules = [module for name, module in sys.modules.items() if name.startswith("meshcron.")]
    for module in modules:
        for name, value in list(vars(module).items()):
            if value is datetime:
                monkeypatch.setattr(module, name, Datetime32)
            elif type(value) is datetime:
                monkeypatch.setattr(module, name, Datetime32.combine(value.date(), value.timetz()))
