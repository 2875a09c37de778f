"""A list reads only as many executions of a job as it needs, and shows the same as if it had read all."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.service.job_cache import JOBS_MAX, RUNS_FEW, RUNS_MAX, JobCache
from meshcron.service.last_run import LastRuns
from meshcron.service.timeline import usual_us
from tests.unit.api.api_fake import NOW_US, FakeCluster


def cache_of(cluster):
    cluster.executions = Mock(wraps=cluster.executions)
    service = cluster.service()
    return JobCache(service, LastRuns(service))


def limits(cluster):
    return [call.kwargs["limit"] for call in cluster.executions.call_args_list]


def took(seconds):
    return {"started_wall_us": NOW_US, "finished_wall_us": NOW_US + seconds * SECOND_US}


@pytest.mark.parametrize(
    ("fields_of", "count", "expected"),
    [
        pytest.param(lambda _: {}, 30, [RUNS_FEW], id="successes"),
        pytest.param(lambda _: {}, RUNS_FEW, [RUNS_FEW, RUNS_MAX], id="many runs are wanted"),
        pytest.param(lambda at: {"status": Status.FAILED} if at % 2 else {}, 1, [RUNS_FEW, RUNS_MAX], id="failures"),
        pytest.param(
            lambda at: {"run_id": f"run-{at // 3}", "node_id": f"node-{at % 3}"}, 1, [RUNS_FEW, RUNS_MAX], id="machines"
        ),
        pytest.param(
            lambda at: {"run_id": "old", "attempt": 1 + bool(at)} if at in {0, 99} else {},
            30,
            [RUNS_FEW, RUNS_MAX],
            id="a late retry",
        ),
    ],
)
def test_a_list_reads_more_only_if_the_first_executions_are_not_enough(fields_of, count, expected):
    cluster = FakeCluster()
    cluster.add_job("a")
    for at in range(100):
        cluster.add_execution("a", **took(at) | fields_of(at))
    cache, attrs = cache_of(cluster), cluster.named("a")
    latest = cache.latest(attrs, NOW_US, count)
    assert limits(cluster) == expected
    every = cache.runs(attrs, NOW_US)
    assert (latest[:count], usual_us(latest)) == (every[:count], usual_us(every))


def test_a_long_list_reads_again_only_the_job_that_has_run():
    cluster = FakeCluster()
    names = [cluster.add_job(f"job-{number}").job.name for number in range(2 * JOBS_MAX)]
    cache = cache_of(cluster)

    def run_counts():
        return [len(cache.recent(cluster.named(name), NOW_US, 30).runs) for name in names]

    assert not any(run_counts())
    cluster.add_execution(names[-1])
    cluster.executions.reset_mock()
    assert (run_counts()[-2:], limits(cluster)) == ([0, 1], [RUNS_FEW])
