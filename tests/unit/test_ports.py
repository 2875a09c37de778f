"""Allocation of test ports by tests/ports.py."""

import json
import subprocess
import sys
from pathlib import Path

from tests.ports import BLOCK_PORTS, PORTS, free_port
from tests.released.sample import FLAGS

DRAW = "from tests.ports import *; print([free_port() for _ in range(BLOCK_PORTS)])"


def test_two_test_processes_never_get_the_same_port():
    """Two processes each draw a whole block of ports without binding them. The blocks are disjoint, and below the range
    that the kernel uses for port 0."""
    ours = {free_port() for _ in range(BLOCK_PORTS)}
    theirs = json.loads(subprocess.check_output([sys.executable, "-c", DRAW], cwd=Path(__file__).parents[2]))
    assert ours.isdisjoint(theirs)
    assert max(*ours, *theirs) < int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])


def test_no_test_process_gets_a_fixed_port_of_a_released_agent():
    """Those agents also listen on ports of the test process."""
    fixed = {int(flag) for flags in FLAGS.values() for flag in flags if flag.isdigit()}
    assert max(fixed) < PORTS.start
