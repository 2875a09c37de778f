"""The daily summary names the jobs that need attention, even if no run has failed that day."""

from __future__ import annotations

import msgspec

from meshcron.domain.health import Health, Obstacle, Overdue
from meshcron.domain.model import Resource
from meshcron.domain.notices import Message, Notice, NotifyRule, Receiver
from meshcron.domain.pauses import time_words
from meshcron.runtime.notify.text import Formatter
from meshcron.service.health.summary import with_statuses
from tests.unit.api.api_fake import NOW_US, FakeCluster


def summary(*overdue_jobs):
    cluster = FakeCluster()
    body = msgspec.json.encode(Receiver(kind="webhook", to="http://localhost/")).decode()
    cluster.resources["receiver", "ops"] = Resource("receiver", "ops", body)
    for name, fields in overdue_jobs:
        uid = cluster.add_job(name, **fields).uid
        cluster.health.put(Health(uid=uid, overdue=Overdue(NOW_US, 1, True)))
        cluster.obstacles[uid] = Obstacle("still running on web1", "run-1", NOW_US)
    day = Notice(event="digest", job="", at_wall_us=NOW_US, count=82)
    message = with_statuses(cluster.service(), Message(id="m", receiver="ops", notices=(day,)), time_words)
    return Formatter(lambda: "").render(message)


def test_summary_shows_an_overdue_job_in_its_title_and_text():
    found = summary(("backup", {}), ("theirs", {"notify": NotifyRule(to=("other",))}), ("off", {"disabled": True}))
    assert found.title == "Summary: 82 runs, 1 job needs attention"
    assert found.text.splitlines()[2:5] == [
        "Needs attention:",
        "  backup: The job has not succeeded yet. Its run of 2030-01-01 00:00 UTC is still running on web1.",
        "",
    ]


def test_summary_shortens_a_long_list_of_overdue_jobs():
    found = summary(*((f"job-{number}", {}) for number in range(25)))
    assert found.title == "Summary: 82 runs, 25 jobs need attention"
    assert "\n  and 5 more\n" in found.text


def test_summary_without_problems_says_all_succeeded():
    assert summary().title == "Summary: 82 runs, all succeeded"
