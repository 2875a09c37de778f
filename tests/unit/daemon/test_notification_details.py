"""An error in completing a notification costs one detail of one job."""

from __future__ import annotations

import pytest

from meshcron.daemon.services import completed_message
from meshcron.domain.health import Health, Overdue
from meshcron.domain.model import Resource
from meshcron.domain.notices import Message, Notice, Receiver
from meshcron.runtime.notify.text import Formatter
from tests.faults.injection import CAUSE, MARKED, failing
from tests.unit.api.api_fake import NOW_US, FakeCluster

pytestmark = pytest.mark.usefixtures("contained")

MAIL = Receiver(kind="mail", to="ops@example.org")


def completed(cluster, *notices):
    return completed_message(cluster.service(), cluster, Message(id="m", receiver="ops", notices=notices), MAIL)


def test_the_other_details_and_the_other_jobs_are_completed():
    cluster = FakeCluster()
    cluster.add_job(MARKED, timezone="Asia/Kathmandu", description="Call Ann.")
    cluster.add_job("other", timezone="Europe/Paris", description="Call Bob.")
    notices = [Notice(event="missed", job=name, at_wall_us=NOW_US) for name in (MARKED, "other")]
    with failing("domain/job_zones.py:zone_of"):
        message = completed(cluster, *notices)
    details = [(notice.timezone, notice.description) for notice in message.notices]
    assert details == [("", "Call Ann."), ("Europe/Paris", "Call Bob.")]


def test_the_summary_names_a_job_whose_status_fails():
    cluster = FakeCluster()
    cluster.resources["receiver", "ops"] = Resource("receiver", "ops", '{"kind": "mail", "to": "ops@example.org"}')
    for name in (MARKED, "other"):
        cluster.health.put(Health(uid=cluster.add_job(name).uid, overdue=Overdue(NOW_US, 1, True)))
    with failing("service/health/holds.py:Holds.of"):
        lines = completed(cluster, Notice(event="digest", job="", at_wall_us=NOW_US)).attention
    not_shown = f"{MARKED}: The job cannot be shown because of an internal error: {CAUSE}."
    assert lines == ("other: The job has not succeeded yet.", not_shown)


def test_a_notice_whose_zone_cannot_be_read_has_its_times_in_utc():
    notice = Notice(event="failure", job=MARKED, at_wall_us=NOW_US, timezone="/no/valid/key")
    assert "UTC" in Formatter(lambda: "").render(Message(id="m", receiver="ops", notices=(notice,))).text
