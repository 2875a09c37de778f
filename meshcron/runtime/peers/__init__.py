"""What an agent exchanges with other agents: the core's messages, forwarded requests, snapshots and new cluster keys.

Start with `mesh.py`.
"""
