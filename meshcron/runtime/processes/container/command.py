"""Builds the command line with which the agent starts program.py."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec

from meshcron.domain.model import Launch
from meshcron.runtime.installation import PACKAGE, Sources
from meshcron.runtime.processes.container import program
from meshcron.runtime.processes.container.host_side import HostCommand

_INTERFACE = Sources(*(f"runtime/processes/container/{name}.py" for name in ("command", "host_side", "program")))

_START = f"import sys; sys.path[:] = sys.argv[1].split(':'); from {program.__name__} import main; main()"


def arguments(launch: Launch, command: list[str], directory: str, host: HostCommand | None) -> list[str]:
    """The command line that runs `command` in the job's container, for the execution in `directory`. Raises OSError."""
    _INTERFACE.check()
    options = [f"--{name}={value}" for name, value in (("user", launch.run_as_user), ("workdir", launch.cwd)) if value]
    if launch.payload:
        options.append("--interactive")
    request = program.Request(
        directory, launch.container, options, command, launch.must_stop, host, launch.success_exit_codes
    )
    packages = [*(path for path in sys.path if Path(path).is_absolute()), str(PACKAGE.parent)]
    return [sys.executable, "-I", "-S", "-c", _START, ":".join(packages), msgspec.json.encode(request).decode()]
