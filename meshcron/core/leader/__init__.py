"""The leader's work: converts ticks, requests and membership changes into log entries, and dispatches runs.

Start with DESIGN.md, then `leader.py`.
"""
