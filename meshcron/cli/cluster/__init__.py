"""Commands for the agent and the cluster: `up`, `status`, members, keys, tokens, secrets, receivers and backups.

Start with `cluster.py`.
"""
