"""Returns the crontab lines that meshcron has taken over to cron, when the service is removed.

`uninstall` calls these functions, and the Debian package's prerm runs this module with the name of a step.
"""

from __future__ import annotations

import sys

from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen
from meshcron.cli.cluster.cluster import why_not_ready
from meshcron.cli.files import crontabs
from meshcron.cli.files.take_over import give_back_lines, machine_name, plans_of, restore_without_agent
from meshcron.cli.machine import service


def give_back(client: Client, screen: Screen) -> None:
    """Disable the jobs, and restore their lines. Raises Failure and OSError."""
    if found := crontabs.taken_over(machine_name(client)):
        give_back_lines(client, screen, plans_of(client, found, dry_run=True, take_over=False), dry_run=False, yes=True)


def uncomment(screen: Screen) -> None:
    """Restore the lines that could not be given back through the agent."""
    restore_without_agent(crontabs.taken_over("", zone="UTC"), screen)


def _run_step(step: str) -> None:
    screen = Screen(as_json=False, utc=False, now_us=0)
    if step == "uncomment":
        uncomment(screen)
    elif service.running() and not why_not_ready(client := service.client()):
        give_back(client, screen)


if __name__ == "__main__":
    try:
        _run_step(sys.argv[1])
    except (Failure, OSError) as failure:
        sys.exit(f"meshcron: {failure}")
