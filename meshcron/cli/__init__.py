"""The command line, which loads the module of a command only when the command is used.

Start with `main` below, the console script, and then the table of commands in `root.py`.
"""

from __future__ import annotations

import gc
import signal
import sys

AGENT_COMMANDS = frozenset({"up", "agent"})
"""The names of the command that starts an agent. `root` accepts them only as the first argument."""


def main() -> None:
    """Run the command line on `sys.argv` and exit with its code."""
    is_agent = not AGENT_COMMANDS.isdisjoint(sys.argv[1:2])
    if is_agent and sys.platform == "linux":  # elsewhere, `root` refuses the command
        # Systemd may ask for a reload in the first second of a start. Block HUP until the daemon handles it, or
        # it would end the process. This comes first, because the imports take time.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    gc.disable()  # imports make little garbage, and the search for it takes a tenth of a start; `root` enables it
    from meshcron.cli.root import root  # noqa: PLC0415 - `import meshcron.cli` alone must not cost click

    try:
        root.main(prog_name="meshcron")
    finally:
        if not is_agent:
            gc.freeze()  # otherwise the interpreter searches all modules for garbage when it exits
