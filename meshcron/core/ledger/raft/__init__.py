"""The embedded ledger: the voters elect a leader and commit entries among themselves. Start at `ledger.py`."""
