"""What the handlers share: their base class, the router, the declaration of operations, and job lists and writes.

Start with `handler.py`.
"""
