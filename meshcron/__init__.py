"""meshcron: cron for a whole LAN, with nothing to configure."""
