"""Parses schedules, blackout windows and calendars, and computes ticks without reading a clock.

Start with `schedule.py`.
"""
