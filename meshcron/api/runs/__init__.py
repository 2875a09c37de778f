"""Handlers for runs, executions, their output and statistics, and the pings of monitors. Start with `runs.py`."""
