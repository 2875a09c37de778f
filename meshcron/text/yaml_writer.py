"""Writes YAML that people can read, and that has the same meaning in YAML 1.1 and YAML 1.2."""

from __future__ import annotations

import re
from typing import Any

import yaml

from meshcron.text.yaml_text import STRING_TAG, YamlError, read

_OTHER_TYPE = re.compile(
    r"[yYnN]|[-+]?(0[oO][0-7_]+|0[xX][0-9a-fA-F_]+|0[bB][01_]+|(\.[0-9][0-9_]*|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?)"
)
"""Texts that other programs take for a boolean or a number, such as `089` and `1e3`. PyYAML quotes only some."""

_NEEDS_ESCAPES = re.compile(r"(^|\n)\n\Z|[\x85\u2028\u2029]")
"""Trailing empty lines would end the document, and these line breaks exist only in YAML 1.1."""

_ESCAPED_BY_PYYAML = re.compile("\t(?!$)|[\U00010000-\U0003ffff]", re.MULTILINE)
"""Characters that a block may contain, but for which PyYAML writes the whole text as one escaped line.

A tab at the end of a line stays escaped, like a space there, because an editor may remove it.
"""

_MARK = "\ue000"
_STAND_IN = re.compile(_MARK + "([0-9a-f]{5})")
"""What PyYAML gets in place of such a character: a private-use character, and the code point. If a user's text
has that private-use character, it gets a stand-in too."""

_SafeDumper: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)


class _Block(str):
    """A text with stand-ins, to be written as a `|` block."""

    __slots__ = ()


def _stand_in(character: str) -> str:
    return f"{_MARK}{ord(character):05x}"


def _restore(text: str) -> str:
    return _STAND_IN.sub(lambda found: chr(int(found[1], 16)), text)


def _represent_block(dumper: Any, block: _Block) -> yaml.ScalarNode:
    node: yaml.ScalarNode = dumper.represent_scalar(STRING_TAG, str(block), style="|")
    return node


def _represent_text(dumper: Any, text: str) -> yaml.ScalarNode:
    """Represent a multi-line text as a `|` block if possible, and quote a text that looks like another type."""
    text = text.replace(_MARK, _stand_in(_MARK))
    style: str | None
    if _NEEDS_ESCAPES.search(text):
        style = '"'
    elif "\n" in text:
        return _represent_block(dumper, _block_of(text))
    else:
        style = "'" if _OTHER_TYPE.fullmatch(text) else None
    node: yaml.ScalarNode = dumper.represent_scalar(STRING_TAG, text, style=style)
    return node


def _block_of(text: str) -> _Block:
    """Put stand-ins into a text, if the result is a block that reads back equal. One that begins with a tab is not."""
    block = _Block(_ESCAPED_BY_PYYAML.sub(lambda found: _stand_in(found[0]), text))
    return block if block == text or _is_exact_block(write({"key": block}), text) else _Block(text)


def _is_exact_block(written: str, text: str) -> bool:
    try:
        return written.startswith("key: |") and read(written)[0][0] == {"key": _restore(text)}
    except YamlError:
        return False


class _Dumper(_SafeDumper):  # type: ignore[misc] # chosen above
    """A dumper with our rules for texts."""


_Dumper.add_representer(str, _represent_text)
_Dumper.add_representer(_Block, _represent_block)


def write(value: object) -> str:
    """Serialize a value as YAML. The output is deterministic."""
    text: str = yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=10**6)
    return _restore(text)
