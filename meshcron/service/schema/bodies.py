"""Parses untrusted request bodies as strict JSON. InvalidRequest says what is wrong with a body.

This uses the standard library's parser, because ujson accepts NaN, 1e400, raw control characters and duplicate keys.
Size and depth are checked before parsing, so refusing any body takes at most a few milliseconds.
"""

from __future__ import annotations

import json
import math
import re

from meshcron.errors import InvalidRequest
from meshcron.files import SAVE_AS_UTF_8, saved_text

DEPTH_MAX = 32
"""The deepest nesting of objects and arrays, because the parser recurses. A job needs three levels."""

VALUES_MAX = 20_000
"""The most values in one body, counted by commas and brackets. A job of 64 KiB has at most about 16,000 (exit
codes)."""

DIGITS_MAX = 400
"""The most characters of a number. No field needs over 20, and conversion takes more than linear time."""

_STRINGS = re.compile(r'"[^"\\]*+(?>\\.[^"\\]*+)*+"?', re.DOTALL)
_NOT_BRACKETS = re.compile(r"[^\[\]{}]+")
_HALF_A_PAIR = re.compile("[\ud800-\udfff]")

JsonObject = dict[str, object]


def parse_object(body: bytes) -> JsonObject:
    """Parses a JSON object. Raises InvalidRequest for the field `body`, or for the invalid key."""
    value = parse(body)
    if not isinstance(value, dict):
        raise InvalidRequest("body", f"must be a JSON object, not {kind(value)}")
    return value


def parse(body: bytes) -> object:
    """Parses a JSON value with finite numbers, unique keys, bounded depth, and no NUL or lone surrogate."""
    try:
        text = saved_text(body)
    except ValueError as error:
        raise InvalidRequest("body", str(error), SAVE_AS_UTF_8) from None
    if not text.strip():
        raise InvalidRequest("body", "is empty", "send a JSON object")
    _check_shape(text)
    try:
        value = _decoded(text)
    except json.JSONDecodeError as error:
        raise InvalidRequest("body", f"is not JSON: {error.msg} at line {error.lineno} column {error.colno}") from None
    if "\\u" in text:
        _refuse_unfit(value)
    return value


def kind(value: object) -> str:
    """The name of a value's JSON type, with its article."""
    match value:
        case None:
            return "null"
        case bool():
            return "a boolean"
        case int() | float():
            return "a number"
        case str():
            return "a string"
        case list():
            return "an array"
        case _:
            return "an object"


def merge_patch(target: object, patch: object) -> object:
    """RFC 7396: `patch` applied to `target`. Neither is changed; depth is bounded by `parse`."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = merge_patch(merged.get(key), value)
    return merged


def _check_shape(text: str) -> None:
    """Refuses JSON that is nested too deeply or has too many values. Brackets and commas in strings do not count."""
    # Each value has at most a key and a text: four quotes. Half a million empty strings would take 40 ms to skip.
    if text.count('"') > 4 * VALUES_MAX:
        raise InvalidRequest("body", f"contains more than {VALUES_MAX} values", "send less")
    skeleton = _STRINGS.sub("", text)
    if sum(map(skeleton.count, "[{,")) > VALUES_MAX:
        raise InvalidRequest("body", f"contains more than {VALUES_MAX} values", "send less")
    depth = 0
    for bracket in _NOT_BRACKETS.sub("", skeleton):
        depth += 1 if bracket in "[{" else -1
        if depth > DEPTH_MAX:
            raise InvalidRequest("body", f"is nested deeper than {DEPTH_MAX}", "send a flatter document")


def _pairs(pairs: list[tuple[str, object]]) -> JsonObject:
    unique = dict(pairs)
    if len(unique) != len(pairs):
        seen: set[str] = set()
        for key, _ in pairs:
            if key in seen:
                raise InvalidRequest(printable(key), "is given twice", "send each key once")
            seen.add(key)
    return unique


class _UnfitNumber(Exception):
    """The body has an invalid number. A second parse finds its field."""


def _decoded(text: str) -> object:
    try:
        return _DECODER.decode(text)
    except _UnfitNumber:
        _refuse_unfit(_LOCATING_DECODER.decode(text))
        raise


def _finite(text: str) -> float:
    """Converts a float, and raises _UnfitNumber if it is too long or not finite."""
    if _why_unfit(text):
        raise _UnfitNumber
    return float(text)


def _whole(text: str) -> int:
    if len(text) > DIGITS_MAX:
        raise _UnfitNumber
    return int(text)


def _why_unfit(number: str) -> str:
    """Why a number literal is invalid, or "" if it is valid."""
    if len(number) > DIGITS_MAX:
        return f"contains a number of {len(number)} characters"
    if number[-1] in "Ny":
        return f"contains {number}, which is not JSON"
    return "" if math.isfinite(float(number)) else f"contains {number[:20]}, which is too large a number"


class _Written(str):
    """The text of a number. The type tells it apart from a JSON string."""

    __slots__ = ()


def _refuse_unfit(value: object, path: str = "") -> None:
    """Refuses invalid values and names their field: numbers that are too long or not finite, NUL, and lone surrogates.
    The last two can get past the UTF-8 decoder and the parser as escapes."""
    if isinstance(value, dict):
        for key, item in value.items():
            where = f"{path}.{printable(key)}" if path else printable(key)
            _refuse_unfit(key, where)
            _refuse_unfit(item, where)
    elif isinstance(value, list):
        for at, item in enumerate(value):
            _refuse_unfit(item, f"{path}.{at}" if path else str(at))
    elif isinstance(value, _Written):
        if why := _why_unfit(value):
            raise InvalidRequest(path or "body", why, "send a finite number of a few digits")
    elif isinstance(value, str):
        if "\x00" in value:
            raise InvalidRequest(path or "body", "contains a NUL character", "remove \\u0000")
        if not value.isascii() and _HALF_A_PAIR.search(value):
            raise InvalidRequest(path or "body", "contains half of a surrogate pair", "send whole characters")


def printable(text: str, most: int = 60) -> str:
    """Makes untrusted text safe for a message: shortens it and replaces unprintable characters."""
    cut = text if len(text) <= most else text[: most - 3] + "..."
    return "".join(c if c.isprintable() else "\ufffd" for c in cut)


_DECODER = json.JSONDecoder(object_pairs_hook=_pairs, parse_constant=_finite, parse_float=_finite, parse_int=_whole)
_LOCATING_DECODER = json.JSONDecoder(
    object_pairs_hook=_pairs, parse_constant=_Written, parse_float=_Written, parse_int=_Written
)
