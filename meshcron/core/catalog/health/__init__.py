"""Keeps the counters and the health records of the jobs up to date while entries are applied.

Start with DESIGN.md.
"""
