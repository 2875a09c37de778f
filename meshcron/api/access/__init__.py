"""Decides who may send a request: authentication by token, session cookie or proxy, origin checks and rate limits.

Start with `auth.py`.
"""
