"""Applies logs with the sources of the last release, and prints the rows that each entry produces.

`test_rows.py` runs this program, and sends one log per input line.
"""

from __future__ import annotations

import json
import sys

import msgspec

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.formats import entries

if __name__ == "__main__":
    for line in sys.stdin:
        old = Catalog(State())
        produced = []
        for index, body in enumerate(json.loads(line), 1):
            _, rows = old.apply(Committed(index, 1, index, entries.decode(body.encode())))
            produced.append(sorted([type(row).__name__, msgspec.json.encode(row).decode()] for row in rows))
        print(json.dumps(produced))
