"""Applies logs with the sources of a release, and prints the rows that each entry produces.

`test_rows.py` runs this program with `Release.catalog_modules` as arguments, and sends one log per input line.
"""

from __future__ import annotations

import json
import sys
from importlib import import_module

import msgspec

if __name__ == "__main__":
    entries, catalog, state = map(import_module, sys.argv[1:])
    for line in sys.stdin:
        old = catalog.Catalog(state.State())
        produced = []
        for index, body in enumerate(json.loads(line), 1):
            _, rows = old.apply(catalog.Committed(index, 1, index, entries.decode(body.encode())))
            produced.append(sorted([type(row).__name__, msgspec.json.encode(row).decode()] for row in rows))
        print(json.dumps(produced))
