"""When an agent looks after what may have changed."""

from __future__ import annotations

import pytest

from meshcron.runtime.tasks import seconds_to_check


@pytest.mark.parametrize("every_seconds", [0.25, 1.0, 2.0])
def test_all_that_look_equally_often_look_in_the_same_moment(every_seconds: float) -> None:
    """Whenever each of them began; and never at once again."""
    first = 1000.0 + seconds_to_check(every_seconds, 1000.0)
    for began in (1000.0, 1000.1, 1000.2):
        moment = began + seconds_to_check(every_seconds, began)
        assert began < moment <= began + every_seconds
        assert (moment - first) / every_seconds == pytest.approx(round((moment - first) / every_seconds), abs=1e-6)


def test_who_looks_seldom_looks_when_another_one_does() -> None:
    often, seldom = 1000.0 + seconds_to_check(1.0, 1000.0), 1000.0 + seconds_to_check(2.0, 1000.0)
    assert (seldom - often) == pytest.approx(round(seldom - often), abs=1e-6)
