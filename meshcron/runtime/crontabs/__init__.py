"""Lets the crontabs of this machine decide whether cron or meshcron runs a line (DESIGN.md)."""
