"""Evaluates the alert rules in docs/external-monitoring.md with promtool, on the metrics of a real agent."""

from __future__ import annotations

import json
import re
import subprocess
import time

from tests.integration.agent.real_agent import ROOT


def scrape(agent):
    text = agent.client("GET", "/metrics").body.decode()
    return {name: float(value) for name, value in re.findall(r"(?m)^(meshcron.*) (\S+)$", text)}


def check_alerts(directory, samples, minutes, *, failed, did_not_run, no_leader=False, overdue=()):
    """Assert which alerts fire if two agents report these samples for `minutes`. Timestamps are shifted, because
    promtool's clock begins at 0."""
    manual = (ROOT / "docs/external-monitoring.md").read_text()
    (directory / "rules.yml").write_text(re.search(r"```yaml\n(groups:.*?)```", manual, re.DOTALL)[1])
    series = []
    for name, value in samples.items():
        moved = round(value - time.time()) if "timestamp" in name else value
        metric, _, labels = name.partition("{")
        series += [
            {"series": f'{metric}{{instance="{one}",{labels or "}"}', "values": f"{moved}+0x{minutes}"} for one in "ab"
        ]
    wanted = {
        "JobOverdue": [{"job_name": name} for name in overdue],
        "JobFailed": [{"job_name": name} for name in failed],
        "JobDidNotRun": [{"job_name": name} for name in did_not_run],
        "NoLeader": [{}] * no_leader,
    }
    alerts = [
        {"eval_time": f"{minutes}m", "alertname": name, "exp_alerts": [{"exp_labels": one} for one in labels]}
        for name, labels in wanted.items()
    ]
    case = {"interval": "1m", "input_series": series, "alert_rule_test": alerts}
    (directory / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=directory, check=True)
