"""Handlers for job definitions and schedules: jobs, monitors, calendars, pauses, import, export and apply.

Start with `jobs.py`.
"""
