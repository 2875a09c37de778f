"""The receivers that are notified about a job."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Job
from meshcron.domain.notices import NotifyRule, Receiver
from meshcron.domain.subscriptions import subscriptions_of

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
def test_a_job_notifies_the_default_receivers_unless_it_names_its_own(
    rule: NotifyRule | None, email: str, names: list[str]
) -> None:
    """A mail receiver for job owners is included only if the job has an owner address."""
    job = Job(name="a", schedule="@daily", owner_email=email, notify=rule)
    assert [subscription.name for subscription in subscriptions_of(RECEIVERS, job)] == names
