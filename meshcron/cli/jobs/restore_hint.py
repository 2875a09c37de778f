"""Tells the user how to restore the jobs that `rm`, `monitor rm` or `apply --prune` has deleted."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen


@contextmanager
def restorable(client: Client, screen: Screen) -> Iterator[set[str]]:
    """Yields a set for the names of deleted jobs. Prints the command that restores them, even if the block fails."""
    names: set[str] = set()
    try:
        yield names
    finally:
        if not screen.as_json:
            with suppress(Failure):  # the jobs are deleted, even if the changes cannot be listed
                _print_restore_command(client, screen, names)


def _print_restore_command(client: Client, screen: Screen, names: set[str]) -> None:
    """A parent can only be deleted after its children, so "newest first" is also "parents first"."""
    ids, query = list[str](), {"action": "delete"}
    while names and (page := client.get(url_path("changes"), query, wait_for_leader=False)):
        for change in page:
            if change["name"] in names:
                names.remove(change["name"])
                if change["obstacle"]:
                    screen.hint(f'"{change["name"]}" cannot be restored: {change["obstacle"]}')
                else:
                    ids.append(str(change["id"]))
        query["before"] = page[-1]["id"]
    if ids:
        screen.hint(f"To undo the deletion, an admin can run: meshcron changes --revert {' '.join(ids)}")
