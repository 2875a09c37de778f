"""Asks PAM what cron would do for a user.

PAM's modules can crash, leak, block and change their process, so program.py calls them in a short-lived child.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROGRAM = Path(__file__).with_name("program.py").read_text(encoding="utf-8")
"""The child reads it from its standard input, so an upgrade of the files cannot change it."""

PYTHON_OPTIONS = ("-I", "-S", "-")

SERVICE_FILES = tuple(f"{place}/pam.d/{name}" for place in ("/etc", "/usr/lib") for name in ("cron", "crond"))
"""Without one of these, cron does not use PAM. PAM itself would fall back to the service `other`."""


def service() -> str:
    """The name of cron's PAM service on this machine; "" = there is none."""
    return next((path.name for path in map(Path, SERVICE_FILES) if path.exists()), "")


def ask(question: str, user: str, seconds: float) -> str:
    """The line that the program prints for "account" or "session"; "" if it fails or times out. Blocks."""
    args = [sys.executable, *PYTHON_OPTIONS, question, service(), user]
    try:
        done = subprocess.run(args, input=PROGRAM.encode(), capture_output=True, env={}, timeout=seconds, check=False)
    except OSError, ValueError, subprocess.TimeoutExpired:
        return ""
    printed = "" if done.returncode else done.stdout.decode(errors="replace")
    return printed.strip().rpartition("\n")[2]  # a module may print too
