"""Generates the table of keys in docs/reference/configuration.md.

Names and defaults come from config.py. The descriptions are the comments in conf/meshcron.toml.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from meshcron.config import FILE_KEYS

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "reference" / "configuration.md"
MARK = "<!-- The rest of this page is generated: scripts/manual -->\n"


def reference() -> str:
    """One table for each section of the shipped file. Keys that share a comment share a row."""
    shipped = (ROOT / "conf" / "meshcron.toml").read_text(encoding="utf-8")
    lines, seen = [], set()
    for section in re.split(r"(?m)^# ---- ", shipped)[1:]:
        title, _, body = section.partition("\n")
        lines += ["", f"### {title.partition(' (')[0]}", "", "| key | default | description |", "|---|---|---|"]
        for comment, assignments in re.findall(r"(?m)((?:^#.*\n)+)((?:^\w+ = .*\n)+)", body):
            keys = [FILE_KEYS[name] for name in re.findall(r"(?m)^\w+", assignments)]
            seen |= {key.name for key in keys}
            names = ", ".join(f"`{key.name}`" for key in keys)
            defaults = ", ".join(f"`{json.dumps(key.written_default)}`" for key in keys)
            text = " ".join(line.removeprefix("# ") for line in comment.splitlines()).replace("|", r"\|")
            lines.append(f"| {names} | {defaults} | {text} |")
    assert seen == FILE_KEYS.keys(), f"conf/meshcron.toml does not describe {FILE_KEYS.keys() - seen}"
    return "\n".join(lines) + "\n"


def page() -> str:
    """The page as it should be."""
    return PAGE.read_text(encoding="utf-8").partition(MARK)[0] + MARK + reference()
