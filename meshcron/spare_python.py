"""The spare Python: a copy of the distribution's Python that runs meshcron after the original was replaced.

cli/machine/spare.py makes the copy, and the script of cli/machine/launcher.py starts it.
"""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

from meshcron.errors import Diagnostic

CHECKOUT_ENVIRONMENT = Path("/opt/meshcron")
"""The virtual environment of an installation from a checkout."""

VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

HOME = Path(sys.prefix, f"lib/python{VERSION}/spare")
"""The copy is beside the packages that need it, so it is deleted with them."""

PROGRAM = HOME / "bin/python"


def in_use() -> bool:
    """Whether this process runs on the spare Python."""
    return Path(sys.executable) == PROGRAM


def remedy() -> str:
    """How to install meshcron for the machine's new Python."""
    environment = Path(sys.prefix)
    if environment == CHECKOUT_ENVIRONMENT:
        return 'run "sudo scripts/install" in the checkout again'
    # Only root's environments have a spare. Another user's pipx must not be run with sudo.
    if in_use() and (environment / "pipx_metadata.json").exists():
        settings = f"PIPX_HOME={shlex.quote(str(environment.parent.parent))} PIPX_BIN_DIR=/usr/local/bin"
        command = f"sudo {settings} pipx reinstall {environment.name} && sudo meshcron install"
        return f'check that the wheel or checkout that you installed is still there, then run "{command}"'
    if (environment / "uv-receipt.toml").exists():
        return 'repeat "uv tool install" with the option --reinstall, then run "sudo meshcron install"'
    return 'reinstall meshcron with the tool that installed it, such as pipx or uv, then run "sudo meshcron install"'


def warning() -> Diagnostic:
    """The request to reinstall, with its command. There is none on the system's Python."""
    if not in_use():
        return Diagnostic()
    return Diagnostic(
        f"the system's Python {VERSION} was replaced, so the agent runs on a spare copy that gets no security updates",
        remedy(),
    )
