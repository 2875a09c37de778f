"""Prometheus's promtool checks the metrics of a real agent and the alert rules in docs/external-monitoring.md."""

from __future__ import annotations

import subprocess

import pytest

from tests.integration.agent.alert_rules import check_alerts, scrape
from tests.integration.agent.real_agent import wait_for
from tests.programs import needs

pytestmark = [
    pytest.mark.slow,
    needs("promtool"),
]


def test_alert_rules_fire_only_for_jobs_that_need_attention(agent, tmp_path):
    """Of four jobs, the failed one and the one without a machine raise alerts until they are fixed. The paused job and
    the successful job do not. An overdue job and a missing leader also raise alerts."""
    agent.add("bad", f"test -e {tmp_path}/mended")
    agent.add("good", schedule="@every 1s")
    agent.add("nowhere", schedule="@every 1s", tags={"role": "none"})
    agent.add("rests", schedule="@every 1s", paused_until="9999-12-31T23:59:59Z")
    agent.call("POST", "/v1/jobs/bad?wait=20")
    counted = [
        'meshcron_runs_total{job_name="bad",status="failed"}',
        'meshcron_run_duration_seconds_count{job_name="good"}',
        'meshcron_skipped_ticks_total{job_name="nowhere",reason="no_agent"}',
        'meshcron_skipped_ticks_total{job_name="rests",reason="paused"}',
    ]
    wait_for(lambda: all(map(scrape(agent).get, counted)))
    subprocess.run(["promtool", "check", "metrics"], input=agent.client("GET", "/metrics").body, check=True)
    check_alerts(tmp_path, scrape(agent), 1, failed=["bad"], did_not_run=["nowhere"])

    (tmp_path / "mended").touch()
    agent.call("POST", "/v1/jobs/bad?wait=20")
    agent.call("DELETE", "/v1/jobs/nowhere")
    check_alerts(tmp_path, scrape(agent), 1, failed=[], did_not_run=[])

    hung = {name.replace('"bad",status="ok"', '"bad",status="overdue"'): one for name, one in scrape(agent).items()}
    check_alerts(tmp_path, hung, 1, failed=[], did_not_run=[], overdue=["bad"])

    stuck = scrape(agent) | {"meshcron_is_leader": 0}  # no leader schedules a tick for ten minutes
    check_alerts(tmp_path, stuck, 10, failed=[], did_not_run=["good"], no_leader=True)
    agent.call("POST", "/v1/pause")
    check_alerts(tmp_path, scrape(agent), 10, failed=[], did_not_run=[])
