"""meshcron: cron for a whole LAN, with nothing to configure.

Start with `cli` for the commands, or with `core` for the decisions of an agent.
"""
