"""Decides where a run may start, and whether it may now. Both scheduling/ and waiting/ use it."""
