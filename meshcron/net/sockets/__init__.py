"""Wrappers for ZeroMQ sockets: encryption, authentication, binding, reconnecting and reading.

Start with `listener.py` for servers and `dial.py` for clients.
"""
