"""Stores the runs that wait, and applies the decisions of `meshcron.core.leader.waiting` and the results of checks.

Start with `store.py`.
"""
