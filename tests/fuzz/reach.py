"""Records which lines and branches of some modules have run."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator
from sys import monitoring
from types import CodeType, ModuleType
from typing import Self

TOOL_ID = 4
"""Python reserves it for no kind of tool, so coverage.py can run at the same time."""


class Reach:
    """A context manager. Python reports each line and branch only once, so the code runs at its normal speed."""

    def __init__(self, modules: Iterable[ModuleType]) -> None:
        self._lines = {line for module in modules for line in _function_lines(_compiled(module))}
        self._files = {file for file, _ in self._lines}
        self._reached_lines: set[tuple[str, int]] = set()
        self._reached_branches: set[tuple[CodeType, int, int]] = set()

    def __enter__(self) -> Self:
        events = monitoring.events
        monitoring.use_tool_id(TOOL_ID, "fuzzer")
        monitoring.register_callback(TOOL_ID, events.LINE, self._on_line)
        monitoring.register_callback(TOOL_ID, events.BRANCH_LEFT, self._on_branch)
        monitoring.register_callback(TOOL_ID, events.BRANCH_RIGHT, self._on_branch)
        monitoring.set_events(TOOL_ID, events.LINE | events.BRANCH_LEFT | events.BRANCH_RIGHT)
        monitoring.restart_events()
        return self

    def __exit__(self, *_: object) -> None:
        monitoring.free_tool_id(TOOL_ID)

    @property
    def score(self) -> int:
        """A number that grows with each new line or branch."""
        return len(self._reached_lines) + len(self._reached_branches)

    @property
    def reached_lines(self) -> int:
        return len(self._reached_lines)

    @property
    def total_lines(self) -> int:
        return len(self._lines)

    def missed_lines(self) -> list[tuple[str, int]]:
        return sorted(self._lines - self._reached_lines)

    def _on_line(self, code: CodeType, number: int) -> object:
        if (code.co_filename, number) in self._lines:
            self._reached_lines.add((code.co_filename, number))
        return monitoring.DISABLE

    def _on_branch(self, code: CodeType, source: int, destination: int) -> object:
        if code.co_filename in self._files:
            self._reached_branches.add((code, source, destination))
        return monitoring.DISABLE


def _compiled(module: ModuleType) -> CodeType:
    return compile(inspect.getsource(module), inspect.getfile(module), "exec")


def _function_lines(code: CodeType) -> Iterator[tuple[str, int]]:
    """The file and number of each line in the body of a function. The other lines run at the import."""
    if code.co_flags & inspect.CO_OPTIMIZED and code.co_name != "__annotate__":
        yield from ((code.co_filename, line) for _, _, line in code.co_lines() if line and line > code.co_firstlineno)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _function_lines(constant)
