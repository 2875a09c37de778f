"""The search for past scheduled times is bounded, also if the job's blackouts exclude them."""

from __future__ import annotations

from meshcron.service.reads.periods import EXCLUSIONS_MAX

PATH = "/v1/jobs/a/times?since=1970-01-02T00:00:00Z"


def test_the_search_stops_after_too_many_exclusions(admin, cluster):
    cluster.add_job("a")
    cluster.between = lambda *_: iter([None] * EXCLUSIONS_MAX)
    assert admin("GET", PATH).json == []

    exclusions = iter([None] * 3 * EXCLUSIONS_MAX)
    cluster.between = lambda *_: exclusions
    error = admin("GET", PATH).error
    assert (error["field"], error["hint"]) == ("since", "shorten it")
    assert len(list(exclusions)) == 2 * EXCLUSIONS_MAX - 1
