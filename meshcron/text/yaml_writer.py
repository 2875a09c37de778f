"""Writes YAML that people can read, and that has the same meaning in YAML 1.1 and YAML 1.2."""

from __future__ import annotations

import re
from typing import Any

import yaml

from meshcron.text.yaml_text import STRING_TAG

_OTHER_TYPE = re.compile(
    r"[yYnN]|[-+]?(0[oO][0-7_]+|0[xX][0-9a-fA-F_]+|0[bB][01_]+|(\.[0-9][0-9_]*|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?)"
)
"""Texts that other programs take for a boolean or a number, such as `089` and `1e3`. PyYAML quotes only some."""

_NEEDS_ESCAPES = re.compile(r"(^|\n)\n\Z|[\x85\u2028\u2029]")
"""Trailing empty lines would end the document, and these line breaks exist only in YAML 1.1."""

_SafeDumper: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)


def _represent_text(dumper: Any, text: str) -> yaml.ScalarNode:
    """Represent a multi-line text as a `|` block if possible, and quote a text that looks like another type."""
    style: str | None
    if _NEEDS_ESCAPES.search(text):
        style = '"'
    elif "\n" in text:
        style = "|"
    else:
        style = "'" if _OTHER_TYPE.fullmatch(text) else None
    node: yaml.ScalarNode = dumper.represent_scalar(STRING_TAG, text, style=style)
    return node


class _Dumper(_SafeDumper):  # type: ignore[misc] # chosen above
    """A dumper with our rules for texts."""


_Dumper.add_representer(str, _represent_text)


def write(value: object) -> str:
    """Serialize a value as YAML. The output is deterministic."""
    text: str = yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=10**6)
    return text
