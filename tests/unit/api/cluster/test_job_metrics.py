"""The per-job metrics in `/metrics`."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from meshcron.api.cluster.metrics import Exposition, label
from meshcron.domain.commands import RunCounts
from meshcron.domain.constants import SECOND_US
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS


def test_all_samples_of_a_job_metric_are_listed_together(admin, cluster):
    """Jobs are read in batches, but Prometheus requires all samples of one metric to be contiguous."""
    names = [f"größe-{number:03}" for number in range(200)]
    for name in names:
        cluster.add_job(name)
    families = text_string_to_metric_families(admin("GET", "/metrics").body.decode())
    [failed] = [one for one in families if one.name == "meshcron_job_failed"]
    assert [(one.labels["job_name"], one.value) for one in failed.samples] == [(name, 0) for name in names]
    assert b"job_name" not in admin("GET", "/metrics?jobs=false").body


def test_the_token_of_a_worker_gets_agent_metrics_but_no_job_metrics(admin, cluster):
    """A worker's own token has the role `local`, which may not see job names."""
    cluster.add_job("a")
    body = Client(admin.port, SECRETS["local"])("GET", "/metrics").body
    assert b"meshcron_up 1" in body
    assert b"job_name" not in body


def test_a_job_that_tolerates_missed_runs_has_no_time_of_its_last_missed_run(admin, cluster, monkeypatch):
    """The manual's rule JobDidNotRun would otherwise fire for a laptop that only sleeps."""
    monkeypatch.setattr(cluster, "run_counts", lambda _uid: RunCounts(missed_wall_us=7 * SECOND_US))
    cluster.add_job("laptop", overdue_after_us=3600 * SECOND_US)
    cluster.add_job("server")
    lines = admin("GET", "/metrics").body.decode().splitlines()
    assert [line for line in lines if line.startswith("meshcron_job_last_missed")] == [
        'meshcron_job_last_missed_timestamp_seconds{job_name="server"} 7'
    ]


def test_label_values_are_escaped():
    """The name of an agent or a cluster is arbitrary text."""
    values = ['a"b', "a\\", "a\nb", "a\\n", 'ü", x="y']
    metrics = Exposition()
    metrics.declare("info", "gauge", "Help.")
    for value in values:
        metrics.add("info", 1, label("name", value))
    [family] = text_string_to_metric_families(bytes(metrics).decode())
    assert [one.labels for one in family.samples] == [{"name": value} for value in values]


def test_a_standalone_job_has_a_metric_for_unreported_machines_instead_of_its_next_tick(admin, cluster):
    """A standalone job can run while its machine is unreachable, so a next tick in the past would wrongly suggest a
    missed run. The metrics count the machines whose report is overdue instead."""
    for name in ("own", "plain"):
        cluster.add_job(name, standalone=name == "own")
    cluster.add_holder("own", "agent1", due_wall_us=1, is_silent=True)
    lines = admin("GET", "/metrics").body.decode().splitlines()
    found = [line.split() for line in lines if line.startswith(("meshcron_job_unreported", "meshcron_job_next_tick"))]
    assert [name for name, _ in found] == [
        'meshcron_job_unreported_machines{job_name="own"}',
        'meshcron_job_next_tick_timestamp_seconds{job_name="plain"}',
    ]
    assert float(found[0][1]) == 1
