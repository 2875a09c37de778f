"""Every decision of an agent, as a deterministic state machine without I/O: events go in, and effects come out.

Start with DESIGN.md, then `agent.py`.
"""
