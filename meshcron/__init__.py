"""meshcron: cron for a whole LAN, with nothing to configure.

Start with `cli` for the commands, or with `core` for the decisions of an agent.
"""

import sys

# An environment that links to a checkout keeps its Python when the checkout is updated.
if sys.version_info < (3, 15):  # noqa: UP036 - the other modules would fail with a SyntaxError
    sys.stderr.write(
        f"meshcron needs Python 3.15 or newer, but {sys.executable} is Python {sys.version.split()[0]}. "
        "The data is intact. Install meshcron again with a newer Python\n"
    )
    sys.exit(78)  # systemd.EXIT_CONFIGURATION, so that the service does not restart forever
