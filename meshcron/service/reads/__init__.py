"""Queries that the API and the web pages share: upcoming ticks, timelines, dependencies, counts and the audit log.

The modules are separate; `upcoming.py` is a typical one to start with.
"""
