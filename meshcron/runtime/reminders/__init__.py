"""Sends the `setup` notification about problems that last, such as an expiring certificate.

Start with `watch.py`. `problems.py` finds the problems, and `schedule.py` decides when each is due.
"""
