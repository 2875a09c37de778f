"""Pages show times in the agent's zone, which can differ from those of the job and the browser."""

from __future__ import annotations

import re

import pytest

from meshcron.domain.constants import HOUR_US
from tests.unit.web.reading import page, words


@pytest.mark.parametrize(
    ("path", "heading"),
    [("/ui/", "Upcoming"), ("/ui/jobs/a", "Upcoming"), ("/ui/jobs", "Next run"), ("/ui/upcoming", "Next run")],
)
def test_each_list_of_next_runs_names_its_zone(admin, cluster, path, heading):
    cluster.step_us = HOUR_US
    cluster.add_job("a", schedule="15 4 * * *", timezone="Europe/Berlin")
    assert f"{heading} (UTC)" in words(page(admin, path))


@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs/a", "/ui/upcoming"])
@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({"timezone": "America/New_York"}, "Mon 20:00 EST"),
        ({"timezone": "Asia/Kolkata"}, "06:30 IST"),
        ({"schedule": "CRON_TZ=Asia/Tokyo 0 10 * * *", "timezone": "Europe/Berlin"}, "10:00 JST"),
        ({"timezone": "Europe/London"}, None),
        ({"schedule": "@every 1h", "timezone": "Asia/Tokyo"}, None),
        ({"timezone": "Gone/Zone"}, None),
    ],
)
def test_a_next_run_is_also_shown_in_the_zone_of_its_job_if_that_differs(admin, cluster, path, fields, shown):
    """The run is due on Tuesday at 01:00 UTC."""
    cluster.step_us = HOUR_US
    cluster.add_job("a", **fields)
    assert next(iter(re.findall(r'<small class="zone"[^>]*>([^<]*)', page(admin, path))), None) == shown
