"""Records which lines of meshcron/ run, in every Python process of a virtual environment. scripts/coverage uses it.

coverage.py saves its data when a process exits, but the tests end most agents with SIGKILL. So all processes mark their
lines in one shared memory map, and coverage.py only makes the report. A line costs time only when it first runs.

Usage: lines_run.py install DIRECTORY | lines_run.py report DIRECTORY
"""

# ruff: noqa: PLC0415, PTH100, PTH123, S302 - every agent and command imports this module, so it imports little

import marshal
import os
import sys

BYTES_PER_FILE = 4096  # one for each line


def record(directory: str) -> None:
    """Mark this process's lines from now on."""
    monitoring, tool = sys.monitoring, sys.monitoring.COVERAGE_ID
    if monitoring.get_tool(tool):  # Python reads the .pth files of a virtual environment twice
        return
    import mmap

    del sys.modules["mmap"]  # tests compare the modules that a command imports
    with open(f"{directory}/offsets", "rb") as file:
        offsets = marshal.load(file)
    with open(f"{directory}/marks", "r+b") as file:
        marks = mmap.mmap(file.fileno(), 0, trackfd=False)  # tests count open files

    def on_start(code, _offset):
        if code.co_filename in offsets:
            monitoring.set_local_events(tool, code, monitoring.events.LINE)
        return monitoring.DISABLE

    def on_line(code, line):
        marks[offsets[code.co_filename] + line] = 1
        return monitoring.DISABLE

    monitoring.use_tool_id(tool, "meshcron")
    monitoring.register_callback(tool, monitoring.events.PY_START, on_start)
    monitoring.register_callback(tool, monitoring.events.LINE, on_line)
    monitoring.set_events(tool, monitoring.events.PY_START)


def install(directory: str) -> None:
    """Create an empty map, and let each process of this virtual environment call `record` when it starts."""
    import shutil
    import sysconfig
    from pathlib import Path

    sources = sorted(Path("meshcron").resolve().rglob("*.py"))
    assert all(source.read_text().count("\n") < BYTES_PER_FILE for source in sources)
    offsets = {str(source): number * BYTES_PER_FILE for number, source in enumerate(sources)}
    Path(directory, "offsets").write_bytes(marshal.dumps(offsets))
    Path(directory, "marks").write_bytes(bytes(len(sources) * BYTES_PER_FILE))
    Path(directory, "marks").chmod(0o666)  # some agents run as another user
    packages = Path(sysconfig.get_path("purelib"))
    shutil.copy(__file__, packages)
    (packages / "lines_run.pth").write_text(f"import lines_run; lines_run.record({directory!r})\n")


def report(directory: str) -> None:
    """Write the marks to DIRECTORY/coverage, in the format of coverage.py."""
    from pathlib import Path

    from coverage import CoverageData

    marks = Path(directory, "marks").read_bytes()
    offsets = marshal.loads(Path(directory, "offsets").read_bytes())
    data = CoverageData(f"{directory}/coverage")
    data.add_lines({path: [n for n in range(BYTES_PER_FILE) if marks[at + n]] for path, at in offsets.items()})
    data.write()


if __name__ == "__main__":
    {"install": install, "report": report}[sys.argv[1]](os.path.abspath(sys.argv[2]))
