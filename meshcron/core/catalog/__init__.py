"""The replicated state machine: applies each committed log entry to the cluster state, identically on every replica.

Start with DESIGN.md, then `catalog.py`.
"""
