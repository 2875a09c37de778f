"""Starts the standalone jobs that this machine holds, by its own clock, and reports their runs when it can.

Start with DESIGN.md, then `standalone.py`.
"""
