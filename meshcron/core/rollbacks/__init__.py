"""Notices that the only voter has returned from a snapshot of its disk, and so has lost committed log entries.

The members provide the evidence (`evidence.py`), and the voter checks it (`check.py`). DESIGN.md has the rules.
"""
