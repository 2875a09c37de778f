"""Changes to calendars, secrets, receivers, tokens and members.

Start with `resources.py`, which has the table of resource kinds.
"""
