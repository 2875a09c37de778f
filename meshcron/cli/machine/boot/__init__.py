"""The service on a machine without systemd, which the machine's boot task starts.

`supervisor.py` is the process that restarts the agent, and `control.py` starts and stops that process.
Commands use `../service.py`, which chooses between this package and systemd.
"""
