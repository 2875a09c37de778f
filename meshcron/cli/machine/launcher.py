"""Makes the program's script start the spare Python, or explain itself, after the system has replaced its Python.

The packages of an environment belong to one minor version of Python, so only the script itself can still run then.
"""

from __future__ import annotations

import shlex
import stat
import sys
from pathlib import Path

from meshcron import spare_python
from meshcron.files import replace_whole
from meshcron.systemd import EXIT_CONFIGURATION, PRIORITIES

SCRIPT = r"""#!/bin/sh
# Written by "meshcron install". sh runs the first part, and Python reads that part as a string.
"true" r'''\'
[ -x {python} ] && exec {command} "$0" "$@"
[ -x {quoted_spare} ] && exec {quoted_spare} -E "$0" "$@"
printf '%s\n' "${{NOTIFY_SOCKET:+{priority}}}"{missing} >&2
exit {exit_code}
'''
import os
import sys

version = "%d.%d" % sys.version_info[:2]
if version != {version!r}:
    if os.access({spare!r}, os.X_OK):
        os.execv({spare!r}, [{spare!r}, "-E", *sys.argv])
    priority = {priority!r} if os.environ.get("NOTIFY_SOCKET") else ""
    sys.stderr.write(priority + {cause!r} + "is now Python " + version + {remedy!r} + "\n")
    sys.exit({exit_code})
try:
    with open("/proc/self/comm", "w") as name:  # for ps and pgrep
        name.write("meshcron")
except OSError:
    pass

from meshcron.cli import main

main()
"""
"""The exit code keeps systemd from restarting the agent. The priority makes the message an error in the journal."""


def write(program: Path) -> None:
    """Replace the script that pip, pipx or uv has generated. They replace it again at an upgrade. Raises OSError."""
    version = "{}.{}".format(*sys.version_info)
    cause = f"meshcron: this program was installed for Python {version}, but {sys.executable} "
    advice = spare_python.remedy()
    remedy = f". The data is intact. {advice[0].upper()}{advice[1:]}"
    options = ["-E"] if sys.flags.ignore_environment else []  # pipx asks for that
    text = SCRIPT.format(
        python=shlex.quote(sys.executable),
        command=shlex.join([sys.executable, *options]),
        spare=str(spare_python.PROGRAM),
        quoted_spare=shlex.quote(str(spare_python.PROGRAM)),
        missing=shlex.quote(f"{cause}no longer exists{remedy}"),
        version=version,
        cause=cause,
        remedy=remedy,
        priority=f"<{PRIORITIES['error']}>",
        exit_code=EXIT_CONFIGURATION,
    )
    old = program.stat()
    replace_whole(program, text.encode(), mode=stat.S_IMODE(old.st_mode), owner=(old.st_uid, old.st_gid))
