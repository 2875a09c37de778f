"""Exchanges an invitation for the cluster key.

Start with `redemption.py` for the new machine's side, and `issuer.py` for the cluster's.
"""
