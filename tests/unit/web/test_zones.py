"""Pages show times in the agent's zone, which can differ from those of the job and the browser."""

from __future__ import annotations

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
