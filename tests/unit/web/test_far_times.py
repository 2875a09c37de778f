"""Pages show times after 2038, also on a 32-bit machine, and the last day of 9999, which users write for "forever"."""

from __future__ import annotations

import pytest

from meshcron.domain.pauses import Paused
from meshcron.text.times import instant_us
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import page, words

pytestmark = [
    pytest.mark.usefixtures("any_time_t", "here"),
    pytest.mark.parametrize("here", ["Europe/Berlin"], indirect=True),
]


def test_the_overview_shows_a_pause_until_2099(admin, cluster):
    cluster.add_job("backup")
    cluster.paused_parts[""] = Paused("", NOW_US, instant_us("2099-07-01T10:00:00Z"), "anna")
    assert "paused until Wed 1 Jul 2099, 12:00" in words(page(admin, "/ui/"))


def test_a_job_can_be_paused_until_2099(admin, cluster):
    cluster.add_job("backup")
    admin.send("/ui/jobs/backup", do="pause", until="2099-07-01T12:00")
    assert cluster.views["backup"].job.paused_until == instant_us("2099-07-01T10:00:00Z")


def test_a_time_that_is_after_9999_in_the_local_zone_is_shown_as_its_last_day(admin, cluster):
    cluster.add_job("backup", paused_until=instant_us("9999-12-31T23:30:00Z"))
    assert "31 Dec 9999" in words(page(admin, "/ui/jobs/backup"))
    assert "backup" in words(page(admin, "/ui/jobs"))
