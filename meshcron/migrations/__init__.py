"""Converts the data that older releases have stored. No other package knows the rules of a protocol before OLDEST.

Start with DESIGN.md.
"""
