"""Commands that start, follow and stop runs: `run`, `exec`, `history`, `output` and `kill`. Start with `run.py`."""
