"""Which pages of a real process count toward `limits.memory`."""

import subprocess
import sys
from contextlib import contextmanager

import pytest

from meshcron.runtime.processes.host import memory

LIMIT_BYTES = 30 << 20

PROGRAM = """import mmap, sys, tempfile
size = 40 << 20
file = tempfile.TemporaryFile(dir="/var/tmp")  # /tmp may be a tmpfs
file.truncate(size)
pages = {mapping}
for offset in range(0, size, mmap.PAGESIZE):
    {access}
print("ready", flush=True)
sys.stdin.read()
"""

PRIVATE_FILE, SHARED_MEMORY = "mmap.mmap(file.fileno(), size, mmap.MAP_PRIVATE)", "mmap.mmap(-1, size)"
READ, WRITE = "pages[offset]", "pages[offset] = 1"


@contextmanager
def holding(mapping, access):
    """Yield the PID of a process that has accessed each page of a mapping of 40 MiB."""
    command = [sys.executable, "-I", "-S", "-c", PROGRAM.format(mapping=mapping, access=access)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        yield process.pid


@pytest.mark.parametrize(
    ("mapping", "access", "counts"),
    [(PRIVATE_FILE, READ, False), (PRIVATE_FILE, WRITE, True), (SHARED_MEMORY, WRITE, True)],
    ids=["cache", "changed private pages", "shared memory"],
)
def test_only_the_cache_of_mapped_files_does_not_count(monkeypatch, mapping, access, counts):
    """That also holds with the `smaps` of an old kernel, and if the agent may not read the mappings."""
    with holding(mapping, access) as pid:
        assert (memory.memory_of([pid], LIMIT_BYTES) > LIMIT_BYTES) == counts
        for file in ("smaps_rollup", "smaps", "unreadable"):
            monkeypatch.setattr(memory, "_MAPPINGS", file)
            assert (memory.memory_of([pid], 0) > LIMIT_BYTES) == counts, file
