"""The network between agents: encrypted connections, keys, mDNS discovery and the encoding of messages.

Start with DESIGN.md, then `transport.py`.
"""
