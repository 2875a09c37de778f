"""The warning that no machine has the tags of a job. The API sends warnings as plain texts, without a code."""

from __future__ import annotations

_PREFIX = "no agent has "
"""Released agents send this prefix, and released clients look for it."""


def message(job: str, missing: str, known: str) -> str:
    """Build the warning. `missing` and `known` are formatted lists of tags; `known` may be empty."""
    return f"{_PREFIX}{missing}, so {job} will not run; " + (
        f"the agents have {known}" if known else "no agent has any tag"
    )


def matches(warning: str) -> bool:
    """Whether a warning from the API is the warning about missing tags."""
    return warning.startswith(_PREFIX)
