"""Removes a rule from the source of a method, and reports why a scenario then fails."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable
from types import ModuleType

import pytest
from msgspec import Struct


class Mutation(Struct, frozen=True):
    """A rule, the source edit that removes it, the scenario that must then fail, and the expected failure message."""

    rule: str
    where: type | ModuleType
    method: str
    old: str
    new: str
    scenario: Callable[[], None]
    breaks: str


def mutate(patch: pytest.MonkeyPatch, where: type | ModuleType, method: str, old: str, new: str) -> None:
    """Replace `old` with `new` in the source of a method or function. `old` must occur exactly once."""
    function = getattr(where, method)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{where.__name__}.{method} no longer reads {old!r}: rewrite this mutation"
    made: dict[str, object] = {}
    text = "from __future__ import annotations\n" + source.replace(old, new)
    exec(compile(text, f"<{method} without its rule>", "exec"), function.__globals__, made)
    patch.setattr(where, method, made[method])


def failure_message(scenario: Callable[[], None]) -> str:
    """Run a scenario that must fail, and return its assertion message without the details that pytest appends."""
    with pytest.raises(AssertionError) as failure:
        scenario()
    message = str(failure.value).partition("\n")[0]
    assert not message.startswith("assert "), f"an assertion that gives no reason: {message}"
    return message
