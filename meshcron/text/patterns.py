"""Examines a user's regular expression in time proportional to its length, so that it can run on the event loop.

Compiling takes milliseconds for each wide character class, and a search can take hours even in an empty text. So this
module does neither, and only reads the tree from the parser of `re`. The tests compare its results with those of `re`.
"""

from __future__ import annotations

from collections.abc import Iterable
from re import PatternError, _compiler, _parser  # type: ignore[attr-defined]  # there is no public parser
from typing import Any

type Spans = set[tuple[int, int]]
"""The start and end of every possible match in a line."""

BELL = 7
"""A character that no pattern looks for. A pattern that matches both it and an empty line probably matches any."""

_BELL_CATEGORIES = {_parser.CATEGORY_NOT_DIGIT, _parser.CATEGORY_NOT_SPACE, _parser.CATEGORY_NOT_WORD}
_REFERENCES = {_parser.GROUPREF, _parser.GROUPREF_EXISTS}


def syntax_error(pattern: str) -> str:
    """Why `re.compile` would refuse a pattern; "" if it would not."""
    try:
        for operator, argument in _nodes(_parser.parse(pattern)):
            if operator in {_parser.ASSERT, _parser.ASSERT_NOT} and argument[0] < 0:
                shortest, longest = argument[1].getwidth()
                if shortest > _compiler.MAXCODE:
                    return "looks too much behind"
                if shortest != longest:
                    return "look-behind requires fixed-width pattern"
    except (PatternError, OverflowError, RecursionError, ValueError) as error:
        return str(error)
    return ""


def matches_every_line(pattern: str) -> bool:
    """Whether a valid pattern matches both an empty line and BELL. False if that depends on a reference to a group."""
    try:
        tree = _parser.parse(pattern)
        return all(operator not in _REFERENCES for operator, _ in _nodes(tree)) and all(
            _spans(tree, length) for length in (0, 1)
        )
    except RecursionError:
        return False


def _nodes(tree: Any) -> Iterable[tuple[Any, Any]]:
    """The operator and argument of every node."""
    unvisited = [tree]
    while unvisited:
        value = unvisited.pop()
        if isinstance(value, _parser.SubPattern):
            yield from value.data
            unvisited += value.data
        elif isinstance(value, list | tuple):
            unvisited += value


def _spans(sequence: Any, length: int) -> Spans:
    """The matches of a sequence of nodes in a line of `length` BELLs, at most one. Atomic groups count as plain."""
    found = empty = {(0, 0), (length, length)}
    for operator, argument in sequence.data:
        match operator:
            case _parser.BRANCH:
                spans = set().union(*[_spans(branch, length) for branch in argument[1]])
            case _parser.SUBPATTERN:
                spans = _spans(argument[-1], length)
            case _parser.ATOMIC_GROUP:
                spans = _spans(argument, length)
            case _parser.MAX_REPEAT | _parser.MIN_REPEAT | _parser.POSSESSIVE_REPEAT:
                least, most, body = argument
                once = _spans(body, length)
                # In so short a line, further repetitions match the same as two.
                spans = set().union(*(empty, once, _joined(once, once))[min(least, 2) : most + 1])
            case _parser.ASSERT | _parser.ASSERT_NOT:
                direction, body = argument
                holds = {(start, start) if direction > 0 else (end, end) for start, end in _spans(body, length)}
                spans = holds if operator is _parser.ASSERT else empty - holds
            case _parser.AT if argument in {_parser.AT_BEGINNING, _parser.AT_BEGINNING_STRING}:
                spans = {(0, 0)}
            case _parser.AT if argument in {_parser.AT_END, _parser.AT_END_STRING}:
                spans = {(length, length)}
            case _parser.AT:
                spans = empty if argument is _parser.AT_NON_BOUNDARY else set()
            case _:
                spans = {(0, 1)} if length and _matches_bell(operator, argument) else set()
        found = _joined(found, spans)
    return found


def _joined(first: Spans, second: Spans) -> Spans:
    return {(start, end) for start, middle in first for following, end in second if middle == following}


def _matches_bell(operator: Any, argument: Any) -> bool:
    match operator:
        case _parser.LITERAL | _parser.NOT_LITERAL:
            return bool(argument == BELL) is (operator is _parser.LITERAL)
        case _parser.RANGE:
            return bool(argument[0] <= BELL <= argument[1])
        case _parser.CATEGORY:
            return argument in _BELL_CATEGORIES
        case _parser.IN:
            return any(_matches_bell(*member) for member in argument) is not (argument[0][0] is _parser.NEGATE)
    return operator is _parser.ANY
