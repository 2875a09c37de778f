"""Crontabs and the environment of cron, for the import. Start with `crontab`."""
