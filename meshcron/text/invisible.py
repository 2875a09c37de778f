"""Finds characters that users cannot see, but that make a name or a secret differ from what they would type."""

from __future__ import annotations

import re
import unicodedata

_BLANK = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
"""Letters, marks and symbols that have no glyph: fillers, joiners, variation selectors and the empty Braille cell."""

_CATEGORIES = frozenset({"Cc", "Cf", "Zl", "Zp", "Zs"})
"""Control characters, format characters and separators."""

_LAYOUT = " \t\r\n"
"""The white space that users expect inside a text."""


def in_name(name: str) -> str:
    """A warning if a name contains an invisible character; otherwise ""."""
    if not (found := _first(name)):
        return ""
    visible = "".join(char for char in name if not _first(char))
    return f'"{visible}" contains {found}. If you pasted it, type it instead'


def in_secret(subject: str, value: str) -> str:
    """A warning if a secret has an invisible character or CRLF, or is one line with white space at an end, or "".

    The warning does not quote the secret. `subject` begins it, such as "the passphrase".
    """
    if found := _first(value):
        return f"{subject} contains {found}, which is kept as part of it"
    if "\n" not in value.strip() and value != value.strip():
        extra = "an empty line" if "\n" in value else "white space"
        return f"{subject} begins or ends with {extra}, which is kept as part of it"
    if "\r\n" in value:
        return f"{subject} has Windows line endings, which are kept as part of it"
    return ""


def _first(text: str) -> str:
    for char in text:
        if char not in _LAYOUT and (unicodedata.category(char) in _CATEGORIES or _BLANK.match(char)):
            return f"the invisible character U+{ord(char):04X} ({unicodedata.name(char, 'control character').lower()})"
    return ""
