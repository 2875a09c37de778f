"""Handlers for the cluster and its resources: status, members, keys, tokens, secrets, receivers, backups and metrics.

Start with `members.py`.
"""
