"""The persistent state of one agent: the SQLite database, and the detection of damage.

Start with DESIGN.md, then `store.py`.
"""
