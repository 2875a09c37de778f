"""Commands that define and show jobs, monitors, schedules, calendars and pauses. Start with `add.py`."""
