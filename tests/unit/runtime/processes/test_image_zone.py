"""The time zone of jobs in the container image."""

import pytest

from meshcron.runtime.processes import launch


@pytest.mark.parametrize(("in_image", "zone"), [(True, "Asia/Tokyo"), (False, None)])
def test_jobs_get_the_time_zone_of_the_agent_only_in_the_image(monkeypatch, in_image, zone):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    monkeypatch.setattr(launch, "in_image", lambda: in_image)
    assert launch.User.own().environment().get("TZ") == zone
