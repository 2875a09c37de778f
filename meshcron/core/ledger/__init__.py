"""Leader election and the replicated log, with Raft or on etcd. Start with DESIGN.md, then `interface.py`."""
