"""The committed state of the cluster in memory, which only the catalog modifies. Start with `state.py`."""
