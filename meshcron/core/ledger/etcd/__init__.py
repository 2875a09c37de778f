"""The decisions of the ledger on etcd; `runtime/etcd/` makes the requests. Start at `ledger.py`."""
