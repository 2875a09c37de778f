"""Finds the manual of this installation."""

from __future__ import annotations

from pathlib import Path

PACKAGE = Path(__file__).parents[2]
INSTALLED = "share/meshcron/docs/README.md"
"""Where the wheel puts the index, below the prefix of an installation (pyproject.toml)."""


def index(package: Path = PACKAGE) -> Path | None:
    """The index of the manual; None if it is missing. The prefix is not `sys.prefix` in a bundle or with `--user`."""
    if (package.parent / "pyproject.toml").is_file():
        places = [package.parent / "docs/README.md"]
    else:
        places = [directory / INSTALLED for directory in package.parents]
    return next(filter(Path.is_file, places), None)
