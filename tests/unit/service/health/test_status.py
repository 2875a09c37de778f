"""Jobs share a status only if it is the same for all of them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.model import MONITOR
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.domain.pauses import Paused
from meshcron.service.cluster_views import FAILED
from meshcron.service.health.status import Statuses
from tests.unit.api.api_fake import NOW_US, FakeCluster

JOBS = {
    "anywhere": {},
    "monitor": {"executor": MONITOR},
    "container": {"container": "db"},
    "no-match": {"tags": {"role": "none"}},
    "unknown-need": {"needs": ("nobody",)},
}


@pytest.mark.parametrize("machine", ["online", "asleep", "paused"])
def test_the_status_of_a_job_does_not_depend_on_the_jobs_before_it(machine):
    cluster = FakeCluster()
    first, second = cluster.member_views()
    if machine == "asleep":
        second = replace(second, status=FAILED, voter=False, facts={SOMETIMES_OFFLINE: "true"})
    if machine == "paused":
        second = replace(second, tags={"role": "nas"})
        cluster.paused_parts["role=nas"] = Paused("role=nas")
    jobs = [cluster.named(cluster.add_job(name, **fields).job.name) for name, fields in JOBS.items()]

    def statuses():
        return Statuses(cluster, [first, second], NOW_US)

    assert list(map(statuses().of, jobs)) == [statuses().of(one) for one in jobs]
