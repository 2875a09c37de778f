"""Decides when the executions assigned to this agent start and stop, and reports their results.

Start with DESIGN.md, then `runner.py`.
"""
