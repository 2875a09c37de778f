"""The one error of the bench."""

from __future__ import annotations


class Failed(Exception):
    """A figure could not be measured, so its goal counts as missed. The message says why."""
