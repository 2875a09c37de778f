"""Generates the tables in docs/reference/job-fields.md."""

from __future__ import annotations

import re
from pathlib import Path

from meshcron.domain import field_types as types
from meshcron.domain.field_types import Field, FieldType, Group
from meshcron.domain.job_fields import default_text, in_group

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "job-fields.md"
START = "<!-- Generated: scripts/manual -->\n"
END = "<!-- End of the generated part -->\n"


def type_name(kind: FieldType) -> str:
    match kind:
        case types.Integer(least, most) | types.Number(least, most):
            return f"{type(kind).__name__.lower()}, {least:,} to {most:,}"
        case types.String(form, most) if most:
            return f"{'string' if form == 'line' else form}, up to {most:,} characters"
        case types.String("text" | "name" | "regex" as form):
            return form
        case types.List(item):
            return "list of " + re.sub(r"^\w+", r"\g<0>s", type_name(item))
        case _:
            return type(kind).__name__.lower()


def row(field: Field) -> str:
    text = re.sub(r"\$\{NAME\}|\*/2|\*|#!", lambda found: f"`{found[0]}`", field.description)
    text = re.sub(r"'(.*?\*.*?)'", lambda found: "`" + found[1].replace("`", "") + "`", text)
    syntax = "" if field.metavar.isalpha() else f" {field.metavar}"  # a plain placeholder only repeats the type
    option = f"{', '.join(field.flags)}{syntax}".strip()
    cells = (
        f"`{field.key}`, `{option}`" if field.option else f"`{field.key}`",
        type_name(field.type),
        "required" if field.required else "read-only" if field.read_only else default_text(field),
        text,
    )
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def page() -> str:
    """The page as it should be."""
    lines = []
    for group in Group:
        lines += ["", f"## {group}", "", "| key, option | type | default | description |", "|---|---|---|---|"]
        lines += map(row, in_group(group))
    text = PAGE.read_text(encoding="utf-8")
    return text[: text.index(START)] + START + "\n".join(lines) + "\n\n" + text[text.index(END) :]
