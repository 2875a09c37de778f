"""Searches a job's output for its `fail_on_output` pattern, in a separate program. Start with `verdict.py`."""
