"""Decides where a run may start, and whether it may start now, for both `scheduling` and `waiting`.

Start with `intents.py`.
"""
