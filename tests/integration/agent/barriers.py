"""Finds the processes of a real agent that wait at a start barrier."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path


def waiting(root: Path) -> dict[str, float]:
    """The executions whose process exists and has not claimed its start, with their due times."""
    found = {}
    for status in (path / "status" for path in list((root / "executions/open").iterdir())):
        with suppress(OSError):
            if line := re.search(rf"waiting {status.parent.name} \d+ (\d+)\n\Z", status.read_text()):
                found[status.parent.name] = int(line[1]) / 1e6
    spawned = set()
    for arguments in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            spawned.update(re.findall(r"/open/([\w-]+)\0", arguments.read_text(errors="replace")))
    return {execution_id: due for execution_id, due in found.items() if execution_id in spawned}
