"""Applies logs with the released build, and prints the rows that each entry produces. `test_rows.py` runs this as a
separate program, because the release has different modules than today's build."""

from __future__ import annotations

import json
import sys

import msgspec

from meshcron import entries
from meshcron.core import catalog, state

if __name__ == "__main__":
    for line in sys.stdin:
        old = catalog.Catalog(state.State())
        told = []
        for index, body in enumerate(json.loads(line), 1):
            _, rows = old.apply(catalog.Committed(index, 1, index, entries.decode(body.encode())))
            told.append(sorted([type(row).__name__, msgspec.json.encode(row).decode()] for row in rows))
        print(json.dumps(told))
