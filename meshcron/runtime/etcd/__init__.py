"""The etcd client: performs the reads and writes that `meshcron.core.ledger` requests, and encrypts the values.

Start with `performer.py`.
"""
