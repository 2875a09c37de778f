"""The reason of a run that waits because its user may take no more slots."""

from __future__ import annotations

import pytest

from tests.unit.core.lab import Lab
from tests.unit.runtime.test_status import status_of


def reasons_of_runs(*users: str, slots: int) -> list[str]:
    """Run a job for each of `users`, on a machine that lists root too. Return the reason of each."""
    lab = Lab(slots=slots)
    lab.facts |= {"meshcron.user": "root", "meshcron.run_as": "anna,root,bob"}
    lab.start()
    for user in dict.fromkeys(users):
        lab.put(f"of-{user}", "@manually", run_as_user=user)
    for user in users:
        lab.run(f"of-{user}")
    lab.advance(2)
    return [
        status_of(lab).why_waiting(execution)
        for user in dict.fromkeys(users)
        for execution in lab.executions(f"of-{user}")
    ]


@pytest.mark.parametrize(
    ("users", "slots", "reason"),
    [
        (["anna"] * 3, 4, "the last slots of one are kept for other users; user anna has 2 of 4 slots"),
        (
            ["anna"] * 12,
            16,
            "the last slots of one are kept for jobs that are not running; user anna has 11 of 16 slots",
        ),
        (["root"] * 4 + ["anna"], 4, "all 4 slots of one are in use; user anna has 0 of 4 slots"),
    ],
)
def test_a_waiting_run_of_a_user_says_why_and_names_no_job(users: list[str], slots: int, reason: str) -> None:
    assert reasons_of_runs(*users, slots=slots) == [""] * (len(users) - 1) + [reason]
