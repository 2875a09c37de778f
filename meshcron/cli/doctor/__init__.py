"""The command `doctor`, which evaluates the observations of `meshcron.runtime.doctor` and suggests remedies.

Start with `command.py`.
"""
