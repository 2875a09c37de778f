"""Decides, while an entry is applied, which receivers are notified of which events, and when failures pause a job.

Start with `notifications.py`.
"""
