"""The receivers that are notified about a job."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Job, notified_receivers
from meshcron.domain.notices import NotifyRule, Receiver

RECEIVERS = {
    "chat": Receiver(kind="webhook", to="https://example.org/"),
    "named": Receiver(kind="webhook", to="https://example.org/", every_job=False),
    "owner": Receiver(kind="mail", to=""),
}


@pytest.mark.parametrize(
    ("rule", "email", "names"),
    [
        (None, "ann@example.org", ["chat", "owner"]),
        (None, "", ["chat"]),
        (NotifyRule(after=3), "", ["chat"]),
        (NotifyRule(to=("named", "gone")), "", ["named"]),
        (NotifyRule(to=()), "ann@example.org", []),
    ],
)
def test_who_is_notified(rule: NotifyRule | None, email: str, names: list[str]) -> None:
    """The receivers of every job, unless the job names its own. Mail to an owner needs an address."""
    job = Job(name="a", schedule="@daily", owner_email=email, notify=rule)
    assert notified_receivers(job, RECEIVERS) == names
