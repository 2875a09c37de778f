"""Decides what happens when a tick is due, a machine boots, or a monitor's ping is missing.

Start with `scheduler.py`.
"""
