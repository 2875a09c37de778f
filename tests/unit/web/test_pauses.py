"""The web UI shows what is paused, and has buttons to pause and resume."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import HOUR_US, INDEFINITE_US, SECOND_US
from meshcron.domain.pauses import Paused
from meshcron.web.widgets.text import Times
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page, words

LATER = f"{Times(NOW_US).local(NOW_US + 3 * HOUR_US):%Y-%m-%dT%H:%M}"
"""A time three hours from now, in the format of a datetime-local input."""


def test_a_job_can_be_paused_until_a_time_or_indefinitely_and_resumed(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup")
    assert "Pause Until" in words(page(admin, "/ui/jobs/backup"))
    admin.send("/ui/jobs/backup", do="pause", until=LATER)
    assert abs(cluster.views["backup"].job.paused_until - NOW_US - 3 * HOUR_US) <= 60 * SECOND_US
    shown = words(page(admin, "/ui/jobs/backup"))
    assert "This job is paused until" in shown
    assert "by admin. It can still be run manually." in shown
    admin.send("/ui/jobs/backup", do="resume")
    assert not cluster.views["backup"].job.paused_until
    admin.send("/ui/jobs/backup", do="pause", until="")
    assert cluster.views["backup"].job.paused_until == INDEFINITE_US


@pytest.mark.parametrize("until", ["soon", "2000-01-01T00:00", "9999-99-99T00:00"])
def test_an_invalid_or_past_end_time_is_rejected_and_pauses_nothing(
    admin: Browser, cluster: FakeCluster, until: str
) -> None:
    cluster.add_job("backup")
    assert admin.send("/ui/jobs/backup", do="pause", until=until).status == 400
    assert admin.send("/ui/", do="pause", until=until).status == 400
    assert not cluster.commands


def test_the_overview_shows_and_resumes_cluster_and_tag_pauses(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup")
    admin.send("/ui/", do="pause", until="")
    cluster.paused_parts["role=web"] = Paused("role=web", NOW_US, NOW_US + HOUR_US, "anna")
    shown = words(page(admin, "/ui/"))
    assert "All schedules are paused by admin. Resume" in shown
    assert "Machines with role=web are paused until" in shown
    admin.send("/ui/", do="resume", tag="role=web")
    admin.send("/ui/", do="resume", tag="")
    assert not cluster.paused_parts
    assert "paused" not in words(page(admin, "/ui/"))


def test_the_job_page_shows_blackouts_calendars_weeks_and_jitter(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup", blackout=("Mon-Fri 08:00-18:00",), skip=("holidays",), weeks=2, jitter=600 * SECOND_US)
    shown = words(page(admin, "/ui/jobs/backup"))
    assert "Never during Mon-Fri 08:00-18:00, holidays Weeks every 2 weeks Jitter up to 10 min" in shown


def test_the_machines_page_marks_a_paused_machine(admin, cluster):
    assert "paused" not in words(page(admin, "/ui/agents"))
    member = cluster.member_views()[0]
    tag = "=".join(next(iter(member.facts.items())))
    cluster.paused_parts[tag] = Paused(tag, NOW_US, NOW_US + HOUR_US)
    assert "paused" in words(page(admin, "/ui/agents"))
    cluster.wall_us += HOUR_US
    assert "paused" not in words(page(admin, "/ui/agents"))


def test_a_job_can_be_created_while_all_schedules_are_paused(admin, cluster):
    admin.send("/ui/", do="pause", until="")
    assert admin.send("/ui/new", name="a", schedule="@daily", command="true", editing="form", do="save").status == 303
    assert "a" in cluster.views


def test_the_author_of_a_pause_is_readable_for_an_unknown_local_user(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup", paused_until=INDEFINITE_US, paused_by="somebody on nas")
    assert "paused by a local user on nas" in words(page(admin, "/ui/jobs/backup"))
