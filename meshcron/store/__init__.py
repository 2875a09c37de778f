"""The persistent state of one agent: the SQLite database, its migrations, and the detection of damage.

Start with DESIGN.md, then `store.py`.
"""
