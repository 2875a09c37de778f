"""Backups, restores, and the handling of damaged, copied and recovered data directories. Start with `commands.py`."""
