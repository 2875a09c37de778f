"""The plain values that all layers share: jobs, executions, members, notifications, pauses and write commands.

Start with `model.py`.
"""
