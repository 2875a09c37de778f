"""How an agent finds other agents, joins or forms a cluster, and handles a second cluster or a copy of itself.

Start with DESIGN.md, then `admission.py`.
"""
