"""Reports that need no leader: the `no_quorum` notification, and log lines about members and elections.

Start with `no_quorum.py`.
"""
