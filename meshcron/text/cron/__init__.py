"""Parses crontabs and reproduces the environment of cron, for the import. Start with `crontab.py`."""
