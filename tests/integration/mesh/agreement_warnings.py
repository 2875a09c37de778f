"""The part of test_agreement.py that checks where a success has a warning, and where it has none."""

from __future__ import annotations

import json
import re
from collections import Counter
from types import SimpleNamespace
from unittest.mock import patch

from prometheus_client.parser import text_string_to_metric_families

from meshcron.cli.base import screen
from meshcron.web.widgets.charts import CHART_RUNS_MIN
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh import prompt_summary
from tests.unit.web.reading import page

CODE = 24
WARNING = f"with a warning (exit code {CODE})"


def marked(pattern, rows):
    """The first match of `pattern` in each row that has the warning, sorted."""
    return sorted(re.search(pattern, row)[0] for row in rows if WARNING in row)


def marked_runs(rows):
    return marked(r"(?<=/ui/runs/)[\w-]+", rows)


def ids(runs):
    return sorted(run.id for run in runs)


class Warnings:
    """Compares the warnings that one agent shows with the plan. Each method yields (what, shown, expected)."""

    def __init__(self, report):
        self.report, self.agent, self.runs = report, report.agent, report.runs
        self.machines = sorted(self.runs[0].attempts)
        last_success = {(run.job, machine): run for run in self.runs for machine in run.machines("success")}
        self.open = sorted({job for (job, machine), run in last_success.items() if machine in run.warned})
        """The jobs with a warning that no clean success on the same machine has ended."""
        self.ok = [job for job in self.open if report.last[job].result == "success"]
        self.warned = [run for run in self.runs if run.has_warning]

    def checks(self):
        return self.warning_commands, self.warning_api, self.warning_lists, self.warning_pages

    def terminal(self, *args):
        stdout = SimpleNamespace(isatty=lambda: True, encoding="utf-8")
        with patch.object(screen, "sys", SimpleNamespace(stdout=stdout)), patch.dict("os.environ", COLUMNS="300"):
            return self.report.output(*args).stdout

    def html(self, path):
        return page(self.report.browser, path)

    def warning_commands(self):
        yield "ls", marked(r"job\d+", self.terminal("ls").splitlines()), self.ok
        yield "show", [job for job in self.report.last if WARNING in self.report.output("show", job).stdout], self.ok
        yield "status", marked(r"job\d+", self.report.output("status").stdout.splitlines()), self.ok[:10]
        rows = [row for row in self.terminal("history", "-n", "1000").splitlines() if WARNING in row]
        shown = Counter(tuple(re.split(r"  +", row)[1:4]) for row in rows)
        yield "history", shown, Counter((run.job, one, "success") for run in self.runs for one in run.warned)

    def warning_api(self):
        def codes(items, key):
            return {key(one): one["warning_exit_code"] for one in items if "warning_exit_code" in one}

        jobs = self.agent.call("GET", "/v1/jobs?recent=10")
        health = [job["health"] | {"name": job["name"]} for job in jobs]
        yield "health", codes(health, lambda one: one["name"]), dict.fromkeys(self.open, CODE)
        shown = [(one["status"], one["warning"]) for one in health if one["name"] in self.ok]
        yield "status", shown, [("ok", False)] * len(self.ok)
        recent = [one for job in jobs for one in job["recent"]]
        yield "recent", codes(recent, lambda one: one["run_id"]), dict.fromkeys(ids(self.warned), CODE)
        shown = codes(self.agent.call("GET", "/v1/history?_end=1000"), lambda one: (one["run_id"], one["node_name"]))
        yield "history", shown, {(run.id, machine): CODE for run in self.runs for machine in run.warned}
        yield "stats", self.agent.call("GET", "/v1/stats/health")["ok_with_warning"], len(self.ok)
        families = text_string_to_metric_families(self.agent.client("GET", "/metrics").body.decode())
        samples = [one for family in families for one in family.samples if one.name == "meshcron_job_warning_exit_code"]
        yield "metrics", {one.labels["job_name"]: one.value for one in samples}, dict.fromkeys(self.open, CODE)

    def warning_lists(self):
        rows, overview = self.report.rows, self.html("/ui/")
        count = re.search(r'status=with_warning">(\d+)', overview)
        yield "overview", int(count[1]) if count else 0, len(self.ok)
        yield "timeline", marked(r"job\d+", re.findall(r'(?s)<span class="name">.*?</span>', overview)), self.ok
        yield "jobs", marked(r"job\d+", rows("/ui/jobs")), self.ok
        yield "filter", [re.search(r"job\d+", row)[0] for row in rows("/ui/jobs?status=with_warning")], self.ok
        yield "history", marked_runs(rows("/ui/history?all=1")), ids(self.warned)
        for machine in self.machines:
            expected = ids(run for run in self.runs if machine in run.warned)
            yield f"history of {machine}", marked_runs(rows(f"/ui/history?all=1&agent={machine}")), expected

    def warning_pages(self):
        """The list of machines is left out, because it draws no short successes."""
        for job, run in self.report.last.items():
            html = self.html(f"/ui/jobs/{job}")
            expected = ids(one for one in self.warned if one.job == job)
            rows = html.partition("<tbody data-rows>")[2].partition("</tbody>")[0].split("<tr")
            yield f"{job} runs", marked_runs(rows), expected
            has_chart = len(self.report.of(job)) >= CHART_RUNS_MIN
            durations = html.partition("<figure")[2].partition("</figure>")[0]
            yield f"{job} chart", durations.count('<line class="warned"'), len(expected) if has_chart else 0
            html = self.html(f"/ui/runs/{run.id}")
            yield f"{job} outcome", WARNING in re.search(r'(?s)<p class="lead">.*?</p>', html)[0], run.has_warning
            lanes = html.partition('<ol class="lanes">')[2].partition("</ol>")[0].split("<li")
            yield f"{job} executions", marked(rf"\b({'|'.join(self.machines)})\b", lanes), sorted(run.warned)
        for machine in self.machines:
            rows = self.html(f"/ui/machines/{machine}").partition("<tbody>")[2].partition("</tbody>")[0].split("<tr")
            first_results = [re.sub(r'(?s)(<span class="status.*?</td>).*', r"\1", row) for row in rows]
            expected = [job for job, run in self.report.last.items() if machine in run.warned]
            yield machine, marked(r"job\d+", first_results), expected


def messages(hook, path):
    return [json.loads(one.body) for one in hook.requests if path in one.path]


def wrong_warning_notices(hook, runs, seconds):
    """Yield each notification of a warning that contradicts the plan. Only the first of each job must have arrived.

    A machine's warning is reported even if the run fails on another.
    """
    warned = {run.id: run for run in runs if run.warned}
    first = {run.job: run.id for run in reversed(warned.values())}

    def notified():
        return {one["run_id"] for message in messages(hook, "/warning/") for one in message["notices"]}

    wait_for(lambda: set(first.values()) <= notified(), "a notification of the first warning of each job", seconds)
    for message in messages(hook, "/warning/"):
        for one in message["notices"]:
            shown = one["occasion"], one["status"], one["warning_exit_code"], WARNING in message["text"]
            is_planned = one["run_id"] in warned and one["agent"] in warned[one["run_id"]].warned
            if shown != ("warning", "success", CODE, True) or not is_planned:
                yield f"notice of a warning: {one}"


def summary_receiver(hook, digest=prompt_summary.NEVER):
    return {"name": "summary", "kind": "webhook", "to": f"{hook.url}/summary", "on": [], "digest": digest}


def wrong_summary(agent, hook, runs, seconds):
    """Request the daily summary, and yield a difference from the planned warnings."""
    agent.call("PUT", "/v1/notify/summary", summary_receiver(hook, prompt_summary.NOW))
    text = wait_for(lambda: messages(hook, "/summary"), "the summary", seconds)[0]["text"]
    lines = re.findall(rf"(job\d+)(?:, (\d+) times)?: exit code {CODE}", text.partition("Succeeded with a warning:")[2])
    expected = Counter(run.job for run in runs if run.has_warning)
    if {job: int(count or 1) for job, count in lines} != expected:
        yield f"summary: shows {text}, expected {expected}"
