"""Returns the crontab lines that meshcron has taken over to cron, when the service is removed.

If the agent cannot disable their jobs then, the next installation does. `uninstall` and `install` call these functions,
and the scripts of the Debian package run this module with the name of a step.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen
from meshcron.cli.cluster.cluster import why_not_ready
from meshcron.cli.files import crontabs
from meshcron.cli.files.import_jobs import disable_job, give_back_lines, jobs_of_active_lines, uncomment_lines
from meshcron.cli.machine import layout, service

RUN_TWICE = "crontab lines that went back to cron may run in meshcron too"


def give_back(client: Client, screen: Screen) -> None:
    """Disable the jobs, and restore their lines. Raises Failure and OSError."""
    if found := crontabs.taken_over(_machine_name(client)):
        give_back_lines(client, screen, found, dry_run=False, yes=True)


def uncomment(screen: Screen) -> None:
    """Restore the lines that could not be given back through the agent. It is stopped, so nothing runs twice."""
    for crontab in crontabs.taken_over("", zone="UTC"):
        uncomment_lines(crontab)
        screen.warning(
            f"cron runs the lines of {crontab.place} again, but their jobs are still enabled in meshcron. "
            "A new installation disables them, unless you purge this one"
        )
        with layout.optional("a new installation will not disable those jobs, so do that yourself", screen.warning):
            places = dict.fromkeys([*_recorded_places(), crontab.place])
            layout.write(layout.RETURNED_CRONTABS, "".join(f"{place}\n" for place in places))


def disable_jobs(screen: Screen, connect: Callable[[], Client]) -> None:
    """Disable the jobs that `uncomment` has left enabled. After an error, the next installation tries again."""
    try:
        if places := _recorded_places():
            _disable_jobs(connect(), screen, places)
            layout.remove(layout.RETURNED_CRONTABS)
    except (Failure, OSError) as error:
        remedy = f'Disable the jobs of the crontabs in {layout.RETURNED_CRONTABS}, or run "meshcron install" again'
        screen.warning(f"{RUN_TWICE}: {error}. {remedy}")


def _disable_jobs(client: Client, screen: Screen, places: list[str]) -> None:
    machine = _machine_name(client)
    found = {crontab.place: crontab for crontab in crontabs.taken_over(machine)}  # no other line may get their jobs
    for place in places:
        if Path(place).is_file():
            for crontab in crontabs.on_this_machine(place, None, system=False, agent=machine, zone=""):
                found[crontab.place] = crontab
    for name in jobs_of_active_lines(client, list(found.values())):
        if not client.get(url_path("jobs", name))["disabled"]:
            disable_job(client, name)
            screen.note(f'Disabled "{name}", because cron runs its line again.')


def _recorded_places() -> list[str]:
    return os.fsdecode(layout.RETURNED_CRONTABS.read_bytes()).splitlines() if layout.RETURNED_CRONTABS.exists() else []


def _machine_name(client: Client) -> str:
    return str(client.get(url_path(""))["agent"]["name"])


def _run_step(step: str) -> None:
    screen = Screen(as_json=False, utc=False, now_us=0)
    match step:
        case "give-back":
            if service.running() and not why_not_ready(client := service.client()):
                give_back(client, screen)
        case "uncomment":
            uncomment(screen)
        case "disable-jobs":
            disable_jobs(screen, service.wait_until_ready)


if __name__ == "__main__":
    try:
        _run_step(sys.argv[1])
    except (Failure, OSError) as failure:
        sys.exit(f"meshcron: {failure}")
