"""What other versions and programs must be able to read: log entries, messages, database rows and backups.

Start with `protocol.py`, which says when a format may change.
"""
