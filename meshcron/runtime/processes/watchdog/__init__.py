"""The watchdog, which enforces the timeouts and output limits of jobs while no agent runs.

Start with `stand_by.py`.
"""
