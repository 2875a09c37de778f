"""Each agent's view of the members: the member list, their addresses, and failure detection.

Start with DESIGN.md, then `members.py`.
"""
