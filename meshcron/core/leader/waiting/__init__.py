"""The leader's decisions about the runs that wait, which `meshcron.core.catalog.waiting` applies.

Start with `decisions.py`.
"""
