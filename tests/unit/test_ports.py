"""The ports that tests/ports.py hands out."""

import json
import subprocess
import sys
from pathlib import Path

from tests.ports import BLOCK_PORTS, free_port

DRAW = "from tests.ports import *; print([free_port() for _ in range(BLOCK_PORTS)])"


def test_no_other_process_gets_a_port_of_this_one():
    """Both draw all ports of their blocks and use none. The kernel assigns none of them for port 0."""
    ours = {free_port() for _ in range(BLOCK_PORTS)}
    theirs = json.loads(subprocess.check_output([sys.executable, "-c", DRAW], cwd=Path(__file__).parents[2]))
    assert ours.isdisjoint(theirs)
    assert max(*ours, *theirs) < int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
