"""Every interface reports the same result for a run, and the same status for a job.

Three real agents run a seeded plan that says how each attempt ends on each machine. The expected results follow from
the plan alone, without the product's code. `MESHCRON_AGREEMENT_SEED=N` selects another plan.
"""

from __future__ import annotations

import json
import os
import random
import re
import signal
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import compress
from tempfile import NamedTemporaryFile
from urllib.parse import urlsplit

import pytest
import yaml
from click.testing import CliRunner
from jinja2 import StrictUndefined, Template
from prometheus_client.parser import text_string_to_metric_families

from meshcron.cli.root import root
from meshcron.web.widgets.states import WORDS
from tests.integration.agent.alert_rules import check_alerts, scrape
from tests.integration.agent.real_agent import ROOT, wait_for
from tests.integration.mesh import prompt_summary
from tests.integration.mesh.agreement_warnings import (
    CODE,
    Warnings,
    messages,
    summary_receiver,
    wrong_summary,
    wrong_warning_notices,
)
from tests.integration.mesh.real_cluster import RealCluster, three_voters
from tests.integration.notify.loopback import Hook
from tests.programs import needs as needs_program
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page

SEED = int(os.environ.get("MESHCRON_AGREEMENT_SEED", "1"))
JOBS = 12
MACHINES = ("one", "two", "three")
PAUSED = "three"
"""This machine is paused while the scheduled runs of a round are due. It still takes part in manual runs."""

FIXED = {"job12": [("two",), (), MACHINES]}
"""A job that succeeds with any seed, and its machines with a warning in each round."""

WORST_FIRST = ("failed", "timeout", "killed", "success", "skipped")
FAILED = {"failed", "timeout"}
STATUS = r'<span class="status \w+"><svg.*?</svg>([A-Za-z ]+)<'
WAIT_SECONDS = 90.0
BACKFILL_TIME = "2024-01-02T03:00:00Z"


@dataclass
class Run:
    """A planned run: the status of each attempt on each machine."""

    job: str
    attempts: dict[str, list[str]]
    retries: int
    warned: tuple[str, ...] = ()
    """The machines whose last attempt is a success with a warning."""
    id: str = ""

    @property
    def final(self):
        return {machine: statuses[-1] for machine, statuses in self.attempts.items()}

    @property
    def result(self):
        return min(self.final.values(), key=WORST_FIRST.index)

    @property
    def has_warning(self):
        return self.result == "success" and bool(self.warned)

    @property
    def executions(self):
        return [(machine, *one) for machine, statuses in self.attempts.items() for one in enumerate(statuses, 1)]

    def machines(self, *statuses):
        return sorted(machine for machine, status in self.final.items() if status in statuses)

    def has(self, status):
        return any(status in statuses for statuses in self.attempts.values())


def planned(job, rng, earlier):
    """Plan a random run. It has timeouts or kills but not both, because on a busy machine the timeout could come before
    the kill.

    A kill or a skip leaves an earlier failure in place. The plan has none after a failure, and no skip after a kill, so
    that the last run decides the status. MONITORED has those cases.
    """
    own = [run for run in earlier if run.job == job]
    if job in FIXED:
        return Run(job, {machine: ["success"] for machine in MACHINES}, 0, FIXED[job][len(own)])
    failing = {machine for run in own[-1:] for machine in run.machines(*FAILED)}
    retries = rng.randrange(2)
    choices = ["success"] * rng.choice([1, 2, 8]) + ["failed", rng.choice(["timeout", "killed"])]
    attempts = {machine: [rng.choice(choices)] for machine in MACHINES}
    for statuses in attempts.values():
        if retries and statuses[0] in FAILED:
            statuses.append(rng.choice([*choices, "success"]))
    for machine in failing:
        if attempts[machine][-1] == "killed":
            attempts[machine][-1] = "success"
    if rng.random() < 0.2 and all(run.final[PAUSED] in {"success", "skipped"} for run in own[-1:]):
        attempts[PAUSED] = ["skipped"]
    warns = random.Random(f"{SEED} {job} {len(own)}").choices([True, False], [1, 3], k=len(MACHINES))
    warned = tuple(one for one in compress(MACHINES, warns) if attempts[one][-1] == "success")
    return Run(job, attempts, retries, warned)


def yearly(due):
    """A recurring schedule with this time. An `@at` job would miss its run on a paused machine."""
    return f"{due:%S %M %H %d %m} *"


def start(cluster, run, rng):
    """Configure and start a planned run. Random delays vary the order in which the machines finish."""
    hang = "exec sleep 120"
    scripts = {"success": "exit 0", "failed": "exit 3", "timeout": hang, "killed": hang, "skipped": "exit 9"}
    scripts["warning"] = f"exit {CODE}"
    ends = [(m, n, "warning" if status == "success" and m in run.warned else status) for m, n, status in run.executions]
    cases = [
        f"{m}-{n}) sleep {0 if run.job in FIXED else rng.choice([0, 0.2, 0.4])}; {scripts[end]};;" for m, n, end in ends
    ]
    due = datetime.now(UTC) + timedelta(seconds=5)
    job = {
        "command": f"case $MESHCRON_AGENT-$MESHCRON_ATTEMPT in {' '.join(cases)} esac",
        "schedule": yearly(due) if run.has("skipped") else "@manually",
        "timeout": "4s" if run.has("timeout") else None,
        "retries": run.retries,
    }
    agent = cluster.agents[0]
    agent.call("PATCH", f"/v1/jobs/{run.job}", job)
    if not run.has("skipped"):
        agent.call("POST", f"/v1/jobs/{run.job}/run")


def advance(agent, run, earlier):
    """Kill the executions that the plan marks as killed, and return whether the run has ended."""
    found = [one for one in agent.executions(run.job) if one["run_id"] not in earlier]
    for one in found:
        run.id = one["run_id"]
        if one["status"] == "running" and (one["node_name"], one["attempt"], "killed") in run.executions:
            agent.client("POST", f"/v1/executions/{run.job}/{one['id']}/kill")
    return len(found) >= len(run.executions) and all(one["status"] in WORST_FIRST for one in found)


def play(cluster, agent, runs, earlier, rng):
    """Start the runs, and wait until `agent` has recorded their ends."""
    pending, tag = list(runs), {"tag": f"meshcron.host={PAUSED}"}
    agent.call("POST", "/v1/pause", tag)
    for run in runs:
        start(cluster, run, rng)

    def unfinished():
        pending[:] = [run for run in pending if not advance(agent, run, {one.id for one in earlier})]
        return pending

    wait_for(lambda: not any(run.has("skipped") for run in unfinished()), "the scheduled runs", WAIT_SECONDS)
    agent.call("POST", "/v1/unpause", tag)
    wait_for(lambda: not unfinished(), "the end of all runs", WAIT_SECONDS)


class Report:
    """Compares what one agent shows with the plan. Each method yields (what, shown, expected)."""

    def __init__(self, agent, runs):
        self.agent, self.runs = agent, runs
        self.last = {run.job: run for run in runs}
        self.failing = sorted(job for job, run in self.last.items() if run.result in FAILED)
        self.browser = Browser(urlsplit(agent.url).port)
        self.browser.send("/ui/login", token=agent.token)

    def checks(self):
        checks = (self.ls, self.history, self.api, self.stats, self.metrics, self.overview, self.jobs_page)
        checks += (self.job_pages, self.run_pages, self.history_page, self.machines_page, self.machine_pages)
        return checks + Warnings(self).checks()

    def differences(self):
        self.browser.get = cache(self.browser.get)  # several checks read the same page
        return [
            f"{check.__name__} {what}: shows {shown}, expected {expected}"
            for check in self.checks()
            for what, shown, expected in check()
            if shown != expected
        ]

    def of(self, job):
        return [run for run in self.runs if run.job == job]

    def has_recovered(self, run):
        return any(later.result == "success" for later in self.of(run.job)[self.of(run.job).index(run) :])

    def output(self, *args):
        result = CliRunner().invoke(root, [*args, "--data-dir", str(self.agent.directory)])
        assert result.exit_code == 0, result.output
        return result

    def cli(self, *args):
        return [re.split(r"  +", line) for line in self.output(*args).stdout.splitlines()[1:]]

    def rows(self, path):
        """The rows of a page's table, without those that hold the errors of the job above them."""
        rows = page(self.browser, path).partition("<tbody data-rows>")[2].partition("</tbody>")[0].split("<tr")[1:]
        return [row for row in rows if not row.startswith(' class="errors"')]

    def listed_runs(self, path):
        rows = [row for row in self.rows(path) if "/ui/runs/" in row]
        return {re.search(r"/ui/runs/([\w-]+)", row)[1]: re.search(STATUS, row)[1] for row in rows}

    def ls(self):
        states = {row[0]: next(cell for cell in row if cell.startswith(WORST_FIRST)) for row in self.cli("ls")}
        for job, run in self.last.items():
            worst = run.machines(run.result)
            where = "" if worst == run.machines(*WORST_FIRST[:-1]) else f" on {', '.join(worst)}"
            yield job, states[job], run.result + where
        for status in WORST_FIRST[:-1]:
            expected = sorted(job for job, run in self.last.items() if run.result == status)
            shown = [row[0] for row in self.cli("ls", "--status", status)]
            yield f"--status {status}", shown, self.failing if status == "failed" else expected

    def history(self):
        shown = Counter(tuple(row[1:4]) for row in self.cli("history", "-n", "1000"))
        yield "", shown, Counter((run.job, m, status) for run in self.runs for m, _, status in run.executions)

    def api(self):
        for job in self.agent.call("GET", "/v1/jobs?recent=10"):
            name, run = job["name"], self.last[job["name"]]
            yield name, job["last_run"]["status"], run.result
            if run.result != "success":
                yield f"{name} machines", job["last_run"]["agents"], run.machines(run.result)
            recent = [(one["run_id"], one["status"]) for one in job["recent"]]
            yield f"{name} recent", recent, [(one.id, one.result) for one in reversed(self.of(name))]
            found = self.agent.call("GET", f"/v1/runs/{run.id}")
            shown = sorted((one["node_name"], one["attempt"], one["status"], one["success"]) for one in found)
            yield f"{name} run", shown, sorted((*one, one[2] == "success") for one in run.executions)
        marks = [mark for row in self.agent.call("GET", "/v1/day") for mark in row["marks"]]
        shown = {one["run_id"]: (one["status"], one["mended"]) for one in marks if one["status"] != "success"}
        others = [run for run in self.runs if run.result != "success"]
        yield "day", shown, {run.id: (run.result, run.result in FAILED and self.has_recovered(run)) for run in others}

    def stats(self):
        """Compare the execution counts of `/v1/stats`. `today` is checked only if midnight has not passed during the
        test."""
        stats, expected = self.agent.call("GET", "/v1/stats?days=2"), Counter()
        for run in self.runs:
            for *_, status in run.executions:
                expected[status if status not in FAILED else "mended" if self.has_recovered(run) else "failed"] += 1
        yield "jobs", stats["jobs"]["failed"], len(self.failing)
        days = [sum(day[key] for day in stats["stats"]) for key in ("success_count", "failed_count")]
        yield "days", days, [expected["success"], expected["failed"] + expected["mended"]]
        counts = self.agent.call("GET", "/v1/history/counts")
        is_one_day = counts and not self.agent.call("GET", f"/v1/history?until={stats['today']['since']}")
        for key in ("success", "failed", "mended", "skipped"):
            yield f"counts {key}", sum(one[key] for one in counts), expected[key]
            if is_one_day:
                yield f"today {key}", stats["today"][key], expected[key]

    def metrics(self):
        families = text_string_to_metric_families(self.agent.client("GET", "/metrics").body.decode())
        samples = [sample for family in families for sample in family.samples if sample.value]
        failing = sorted(one.labels["job_name"] for one in samples if one.name == "meshcron_job_failed")
        yield "job_failed", failing, self.failing
        totals = [one for one in samples if one.name == "meshcron_runs_total"]
        expected = Counter((run.job, one) for run in self.runs for one in run.final.values() if one != "skipped")
        yield "runs_total", {(one.labels["job_name"], one.labels["status"]): one.value for one in totals}, expected

    def overview(self):
        needs = page(self.browser, "/ui/").partition('<ul class="needs">')[2].partition("</ul>")[0].split("<li ")
        named = {re.search(r"job\d+", item)[0]: item for item in needs if '<b class="name">' in item}
        more = re.search(r'status=failed">(\d+) more', "".join(needs))
        tiles = re.findall(r'status=(\w+)">\s*<b>(\d+)</b>', page(self.browser, "/ui/"))
        succeeded = sum(run.result == "success" for run in self.last.values())
        yield "counts", {key: int(n) for key, n in tiles if int(n)}, +Counter(failed=len(self.failing), ok=succeeded)
        yield "failing", len(named) + int(more[1] if more else 0), len(self.failing)
        for job, item in named.items():
            yield f"{job} machines", failed_machines(item), self.last[job].machines(*FAILED)
            machine, when = re.search(r"Last success on (\w+):\s+(\w+)", item).groups()
            yield f"{job} example", self.last[job].final[machine], self.last[job].result
            yield f"{job} never", when == "never", not previous_success(self.runs, self.last[job], machine)
        recovered = {job for item in needs if '<p class="soft">' in item for job in re.findall(r"job\d+", item)}
        expected = {run.job for run in self.runs if run.result in FAILED and self.last[run.job].result == "success"}
        yield "recovered", recovered, expected

    def jobs_page(self):
        shown = {re.search(r"job\d+", row)[0]: re.search(STATUS, row)[1] for row in self.rows("/ui/jobs")}
        yield "", shown, {job: WORDS[run.result] for job, run in self.last.items()}
        failing = [re.search(r"job\d+", row)[0] for row in self.rows("/ui/jobs?status=failed")]
        yield "failed", sorted(failing), self.failing

    def job_pages(self):
        for job, run in self.last.items():
            yield job, self.listed_runs(f"/ui/jobs/{job}"), {one.id: WORDS[one.result] for one in self.of(job)}
            banner = page(self.browser, f"/ui/jobs/{job}").partition('class="need alone"')[2]
            yield f"{job} machines", failed_machines(banner), run.machines(*FAILED)

    def run_pages(self):
        leads = {
            "success": "Succeeded",
            "failed": "Failed",
            "timeout": "Timed out",
            "killed": "Killed",
        }
        for job, run in self.last.items():
            html = page(self.browser, f"/ui/runs/{run.id}")
            lead = re.search(r'<p class="lead">(.*?)</p>', html, re.DOTALL)[1]
            yield job, [status for status, words in leads.items() if re.search(words, lead)], [run.result]
            machine, link = re.search(
                r'Previous success on (\w+)</dt>\s*<dd>\s*(?:<a href="/ui/runs/([\w-]+))?', html
            ).groups()
            yield f"{job} previous success", link, previous_success(self.runs, run, machine)
            lanes = re.findall(STATUS, html.partition('<ol class="lanes">')[2].partition("</ol>")[0])
            yield f"{job} executions", sorted(lanes), sorted(WORDS[status] for *_, status in run.executions)

    def history_page(self):
        yield "", self.listed_runs("/ui/history?all=1"), {run.id: WORDS[run.result] for run in self.runs}
        for name, statuses in {"failed": FAILED, "killed": {"killed"}, "ok": {"success"}}.items():
            expected = {run.id: WORDS[run.result] for run in self.runs if run.result in statuses}
            yield name, self.listed_runs(f"/ui/history?status={name}"), expected
        for machine in MACHINES:
            expected = {run.id: WORDS[run.final[machine]] for run in self.runs}
            yield machine, self.listed_runs(f"/ui/history?all=1&agent={machine}"), expected
            expected = {run.id: WORDS[run.final[machine]] for run in self.runs if run.final[machine] in FAILED}
            yield f"{machine} failed", self.listed_runs(f"/ui/history?status=failed&agent={machine}"), expected

    def machines_page(self):
        for row in page(self.browser, "/ui/machines").partition('data-part="activity"')[2].split("<li>")[1:]:
            machine = re.search(r"/ui/machines/(\w+)", row)[1]
            shown = dict(re.findall(r'href="/ui/runs/([\w-]+)"[^>]*><title>\S+ ([a-z ]+),', row))
            marked = [run for run in self.runs if run.final[machine] in {*FAILED, "killed"}]
            yield machine, shown, {run.id: WORDS[run.final[machine]] for run in marked}

    def machine_pages(self):
        for machine in MACHINES:
            html = page(self.browser, f"/ui/machines/{machine}")
            rows = html.partition("<tbody>")[2].partition("</tbody>")[0].split("<tr")[1:]
            shown = {re.search(r"job\d+", row)[0]: re.search(STATUS, row)[1] for row in rows}
            yield machine, shown, {job: WORDS[run.final[machine]] for job, run in self.last.items()}


class BackfillReport(Report):
    """The lists of runs show the backfills. Every status is still that of the plan without them."""

    def __init__(self, agent, runs, backfills):
        super().__init__(agent, runs)
        self.backfills = backfills

    def checks(self):
        lists = Report(self.agent, self.runs + self.backfills)
        unchanged = (self.ls, self.metrics, self.overview, self.jobs_page, self.machine_pages, self.resolved)
        return (*unchanged, Warnings(self).warning_api, lists.history, lists.history_page, self.labels)

    def resolved(self):
        failures = {run.id: self.has_recovered(run) for run in self.runs if run.result in FAILED}
        marks = [mark for row in self.agent.call("GET", "/v1/day") for mark in row["marks"]]
        yield "day", {one["run_id"]: one["mended"] for one in marks if one.get("run_id") in failures}, failures

    def labels(self):
        found = self.agent.call("GET", "/v1/history?_end=1000")
        shown = {one["run_id"]: one["as_of"] for one in found if one.get("backfill")}
        yield "api", shown, {run.id: BACKFILL_TIME for run in self.backfills}
        for run in self.backfills:
            for path in (f"/ui/jobs/{run.job}", f"/ui/history?job={run.job}"):
                rows = [row for row in self.rows(path) if "backfill as of" in row]
                yield path, [re.search(r"/ui/runs/([\w-]+)", row)[1] for row in rows], [run.id]


def previous_success(runs, run, machine):
    """The id of the job's last run before `run` that succeeded on a machine, or None."""
    earlier = [one for one in runs[: runs.index(run)] if one.job == run.job and one.final[machine] == "success"]
    return earlier[-1].id if earlier else None


def failed_machines(html):
    """The machines in a sentence such as `failed on one (succeeded on two)`."""
    sentence = re.sub(r"<[^>]*>", "", html.partition("</p>")[0]).partition("(succeeded on")[0]
    return sorted(MACHINES if "all 3" in sentence else re.findall(rf"\b({'|'.join(MACHINES)})\b", sentence))


def add_job(agent, hook, job, *more):
    """Add a job with its own receivers, because a shared receiver would get the notifications in batches, a minute
    apart. `more` names further receivers."""
    kinds = {
        "webhook": {"kind": "webhook"},
        "ping": {"kind": "ping"},
        "warning": {"kind": "webhook", "on": ["warning"]},
    }
    for name, fields in kinds.items():
        receiver = {"name": f"{name}-{job}", "to": f"{hook.url}/{name}/{job}", "every_job": False}
        agent.call("POST", "/v1/notify", receiver | fields)
    agent.add(job, notify={"to": [f"{name}-{job}" for name in kinds] + list(more)}, warning_exit_codes=[CODE])


def wrong_pings(hook, runs):
    """Yield each difference from the expected pings: one for each run that was not killed."""
    pinged = [run for run in runs if run.result != "killed"]

    def pings():
        return [one.path.partition("/ping/")[2] for one in hook.requests if "/ping/" in one.path]

    wait_for(lambda: len(pings()) >= len(pinged), "a ping for each run", WAIT_SECONDS)
    for job in {run.job for run in runs}:
        shown = [path for path in pings() if path.startswith(job)]
        expected = [job if run.result == "success" else f"{job}/fail" for run in pinged if run.job == job]
        if shown != expected:
            yield f"pings: got {shown}, expected {expected}"


def wrong_notices(hook, runs):
    """Yield each notification that contradicts the plan. Repeated failures are delayed by minutes, so only the first
    failure of each job must have arrived."""
    first_failures = {run.job: run.id for run in reversed(runs) if run.result in FAILED}

    def notices():
        return [
            notice for one in hook.requests if "/webhook/" in one.path for notice in json.loads(one.body)["notices"]
        ]

    def are_reported():
        return set(first_failures.values()) <= {one["run_id"] for one in notices() if one["occasion"] == "failure"}

    wait_for(are_reported, "a notification of the first failure of each job", WAIT_SECONDS)
    by_id = {run.id: run for run in runs}
    for notice in notices():
        run, status = by_id[notice["run_id"]], notice["status"]
        if notice["occasion"] == "failure":
            is_right = status in FAILED and run.final[notice["agent"]] == status
            is_right &= bool(notice["last_success"]) == bool(previous_success(runs, run, notice["agent"]))
        else:
            is_right = run.result == "success" and run.job in first_failures and notice["occasion"] == "recovery"
        if not is_right:
            yield f"notice {notice['occasion']} {status} on {notice['agent']}: {run}"


def wrong_after_backfills(agent, hook, runs):
    """A backfill of a healthy job fails, and one of a failing job succeeds. Yield each effect, except one notice."""

    def states():
        keys = ("status", "health", "last_run", "success_count", "error_count", "last_success", "last_error")
        return {(job["name"], key): job[key] for job in agent.call("GET", "/v1/jobs") for key in keys}

    [healthy], before, backfills = FIXED, states(), []
    for job, result in ({healthy: "failed"} | dict.fromkeys(Report(agent, runs).failing[:1], "success")).items():
        agent.call("PATCH", f"/v1/jobs/{job}", {"command": f"test {result} = success", "timeout": None})
        response = agent.client("POST", f"/v1/jobs/{job}/run-as-of?wait=60", {"time": BACKFILL_TIME})
        assert response.json["backfill"]
        backfills.append(Run(job, {one: [result] for one in MACHINES}, 0, id=response.headers["X-Meshcron-Run"]))
    wait_for(lambda: messages(hook, f"/webhook/{healthy}"), "the notification of the failed backfill", WAIT_SECONDS)
    yield from BackfillReport(agent, runs, backfills).differences()
    yield from (f"{key}: was {before[key]}, is {now}" for key, now in states().items() if now != before[key])
    yield from wrong_pings(hook, runs)
    notices = [one for message in messages(hook, "/webhook/") for one in message["notices"]]
    shown = [(one["job"], one["occasion"]) for one in notices if one["run_id"] in {run.id for run in backfills}]
    if shown != [(healthy, "failure")]:
        yield f"notices: {shown}"


@pytest.mark.slow
def test_all_interfaces_agree_on_the_results_of_runs(tmp_path, ledger):
    """Jobs run with results that the test has chosen at random. The command line, API, metrics, web pages,
    notifications and daily summary must all show those results."""
    rng, runs, wrong = random.Random(SEED), [], []
    jobs = [f"job{number:02}" for number in range(JOBS)] + list(FIXED)
    flags, module = ("--notify-local", "127.0.0.1"), prompt_summary.__name__
    with Hook() as hook, three_voters(tmp_path, *flags, module=module, ledger=ledger) as cluster:
        leader = cluster.leader
        leader.call("POST", "/v1/notify", summary_receiver(hook))
        for job in jobs:
            add_job(leader, hook, job, "summary")
        # Each of the three rounds queries another agent.
        for number, agent in enumerate(cluster.agents, 1):
            new = [planned(job, rng, runs) for job in jobs]
            play(cluster, agent, new, runs, rng)
            runs += new
            wrong += [f"round {number}, {line}" for line in Report(agent, runs).differences()]
            wrong += [*wrong_pings(hook, runs), *wrong_notices(hook, runs)]
            wrong += wrong_warning_notices(hook, runs, WAIT_SECONDS)
        wrong += [f"backfills, {line}" for line in wrong_after_backfills(leader, hook, runs)]
        wrong += wrong_summary(leader, hook, runs, WAIT_SECONDS)
    assert not wrong, "\n".join([f"seed {SEED}", *wrong, *map(str, runs)])


ABSENT = {"job00": "success", "job01": "lost", "job02": "missed", "job03": "missed"}
"""The expected state of each job after a machine has lost power. That machine was running job01, and was due to run
job02 alone and job03 with the other machines."""


def lose_power(cluster, victim, pid_file):
    """Kill a follower and its run, and start the follower again after the deadline of two scheduled runs."""
    leader, only = cluster.leader, {"meshcron.host": victim.name}
    leader.call("PATCH", "/v1/jobs/job01", {"command": f"echo $$ > {pid_file}; exec sleep 120", "tags": only})
    leader.call("POST", "/v1/jobs/job01/run")
    group = os.getpgid(int(wait_for(lambda: pid_file.exists() and pid_file.read_text(), "the run")))
    wait_for(lambda: leader.executions("job01")[-1]["status"] == "running", "the start of job01")
    victim.kill()
    os.killpg(group, signal.SIGKILL)
    wait_for(lambda: leader.mesh["failed"], "the machine to be offline", WAIT_SECONDS)
    for job, tags in (("job02", only), ("job03", {})):
        due = datetime.now(UTC) + timedelta(seconds=3)
        leader.call("PATCH", f"/v1/jobs/{job}", {"schedule": f"@at {due:%FT%TZ}", "tags": tags, "start_deadline": "3s"})
    for job in ("job02", "job03"):
        wait_for(lambda job=job: "skipped" in {one["status"] for one in leader.executions(job)}, job, WAIT_SECONDS)
    victim.start()
    cluster.heal()


def check_after_power_loss(report, victim, *, is_acknowledged):
    """Yield (what, shown, expected) for each interface after a machine lost power, like the methods of Report."""
    agent, missed = report.agent, ["job02", "job03"]
    needing = {} if is_acknowledged else {"job01": "was lost", **dict.fromkeys(missed, "missed a run")}
    jobs = {job["name"]: job for job in agent.call("GET", "/v1/jobs")}
    shown = {
        name: (job["missed"]["agents"], job["missed"]["acknowledged"]) for name, job in jobs.items() if "missed" in job
    }
    yield "api missed", shown, dict.fromkeys(missed, ([victim], is_acknowledged))
    yield "api lost", (jobs["job01"]["last_run"]["status"], "seen" in jobs["job01"]), ("lost", is_acknowledged)
    counts = agent.call("GET", "/v1/stats")["jobs"]
    yield "stats", (counts["failed"], counts["missed"]), (0, 0) if is_acknowledged else (1, 2)
    for status, job in (("lost", "job01"), ("skipped", "job02")):
        yield f"ls {status}", [row[0] for row in report.cli("ls", "--status", status)], [job]
    yield "show", [job for job in jobs if any(row[0] == "missed" for row in report.cli("show", job))], missed
    overview = page(report.browser, "/ui/")
    needs = re.sub(r"<[^>]*>", "", overview.partition('<ul class="needs">')[2].partition("</ul>")[0])
    yield "overview", dict(re.findall(r"(job\d+)\s+(was lost|missed a run)", needs)), needing
    yield "headline", "Nothing needs attention" in overview, is_acknowledged
    tiles = {key: int(n) for key, n in re.findall(r'status=(\w+)">\s*<b>(\d+)</b>', overview) if int(n)}
    yield "counts", tiles, {"ok": 1} | ({"acknowledged": 3} if is_acknowledged else {"failed": 1, "missed": 2})
    shown = {re.search(r"job\d+", row)[0]: re.search(STATUS, row)[1] for row in report.rows("/ui/jobs")}
    yield "jobs page", shown, {job: WORDS[state] for job, state in ABSENT.items()}
    for job, state in ABSENT.items():
        html = page(report.browser, f"/ui/jobs/{job}")
        banner = [
            word for word in ("missed", "lost") if word in html.partition('class="need alone"')[2].partition("</p>")[0]
        ]
        yield f"{job} page", banner, [] if state == "success" else [state]


@pytest.mark.named
def test_all_interfaces_agree_on_lost_and_missed_runs(tmp_path, ledger):
    """A machine loses power, so one run is lost and two are missed. Every agent, including the one that lost power,
    shows the same results, both before and after a user acknowledges the failures."""
    with Hook() as hook, three_voters(tmp_path, "--notify-local", "127.0.0.1", ledger=ledger) as cluster:
        leader, victim = cluster.leader, cluster.followers[0]
        for job in ABSENT:
            add_job(leader, hook, job)
            leader.call("POST", f"/v1/jobs/{job}/run?wait=30")
        assert "Nothing needs attention" in page(Report(leader, []).browser, "/ui/")
        lose_power(cluster, victim, tmp_path / "pid")

        def wrong(*, is_acknowledged):
            index = leader.mesh["commit_index"]
            wait_for(lambda: all(one.mesh["applied_index"] >= index for one in cluster.agents), "all agents")
            return [
                f"{agent.name} {what}: shows {shown}, expected {expected}"
                for agent in cluster.agents
                for what, shown, expected in check_after_power_loss(
                    Report(agent, []), victim.name, is_acknowledged=is_acknowledged
                )
                if shown != expected
            ]

        def notices():
            bodies = [json.loads(one.body) for one in hook.requests if "/webhook/" in one.path]
            return sorted((one["job"], one["occasion"]) for body in bodies for one in body["notices"])

        wait_for(lambda: len(notices()) >= 3, "the notifications", WAIT_SECONDS)
        assert wrong(is_acknowledged=False) == []
        families = text_string_to_metric_families(leader.client("GET", "/metrics").body.decode())
        samples = [(one.name, one.labels.get("job_name")) for family in families for one in family.samples if one.value]
        assert [job for name, job in samples if name == "meshcron_job_failed"] == ["job01"]
        assert [job for name, job in samples if "last_missed" in name] == ["job02", "job03"]
        for job in ("job01", "job02", "job03"):
            victim.call("POST", f"/v1/jobs/{job}/seen")
        assert wrong(is_acknowledged=True) == []
        assert notices() == [("job01", "failure"), ("job02", "missed"), ("job03", "missed")]


HOME = {
    "child": ("failed", "failed", "failed"),
    "disabled": ("disabled", "disabled", "disabled"),
    "failed": ("failed", "failed", "failed"),
    "fine": ("ok", "success", "OK"),
    "forgotten": ("overdue", "overdue, paused", "overdue"),
    "hung": ("overdue", "overdue, running", "overdue"),
    "known": ("acknowledged", "overdue, acknowledged", "overdue"),
    "needs-nas": ("ok", "success, waiting for nas", "OK"),
    "on-nas": ("ok", "success, nas is asleep", "OK"),
    "on-nas-failed": ("failed", "failed, nas is asleep", "failed"),
    "parent": ("failed", "failed", "failed"),
    "seen": ("acknowledged", "failed, acknowledged", "failed"),
    "timed-out": ("failed", "timeout", "timed out"),
}
"""For each job: its status, the beginning of its state in `ls`, and its label on the web pages. Seven of the jobs have
failed."""


@contextmanager
def home(directory, ledger):
    """A server, and a NAS that has `sometimes_offline`."""
    cluster = RealCluster(directory, ["server", "nas"], ledger=ledger)
    cluster["server"].module = "tests.integration.mesh.short_overdue"
    cluster["nas"].flags += ("--sometimes-offline", "--voter", "never")
    try:
        cluster.start(voters=1)
        yield cluster["server"], cluster["nas"]
    finally:
        cluster.close()


def add_and_run(agent, name, command="true", machine="server", **fields):
    agent.add(name, command, tags={"meshcron.host": machine}, **fields)
    agent.call("POST", f"/v1/jobs/{name}/run?wait=30")


def wait_for_status(agent, name, status):
    wait_for(lambda: agent.call("GET", f"/v1/jobs/{name}")["health"]["status"] == status, name, WAIT_SECONDS)


def cause_problems(server, marker):
    """`hung` runs until `marker` is deleted. `child` fails, and is then not started because its parent fails."""
    hangs = {"tags": {"meshcron.host": "server"}, "concurrency": "forbid", "start_deadline": "5s"}
    server.add("hung", f"while [ -e {marker} ]; do sleep 0.2; done", "@every 1s", **hangs)
    for name in ("forgotten", "known"):
        add_and_run(server, name, overdue_after="2s")
    server.call("POST", "/v1/pause", {"jobs": ["forgotten"]})
    for name in ("failed", "disabled", "seen"):
        add_and_run(server, name, "exit 3")
    add_and_run(server, "timed-out", "exec sleep 60", timeout="1s")
    server.add("parent", tags={"meshcron.host": "server"})
    server.add("child", "exit 3", parent_jobs=["parent"], tags={"meshcron.host": "server"})
    server.call("POST", "/v1/jobs/parent/run?wait=30")
    wait_for_status(server, "child", "failed")
    add_and_run(server, "parent", "exit 3")
    server.call("POST", "/v1/jobs/disabled/toggle")
    for name in ("hung", "forgotten", "known"):
        wait_for_status(server, name, "overdue")
    for name in ("seen", "known"):
        server.call("POST", f"/v1/jobs/{name}/seen")


def statuses(report):
    """Yield (what, shown, expected) for the job statuses in each interface, like the methods of Report."""
    agent, expected = report.agent, {name: status for name, (status, _, _) in HOME.items()}
    attention = {name: status for name, status in expected.items() if status in {"failed", "overdue"}}
    yield "api", {job["name"]: job["health"]["status"] for job in agent.call("GET", "/v1/jobs")}, expected
    families = text_string_to_metric_families(agent.client("GET", "/metrics").body.decode())
    labels = [one.labels for family in families for one in family.samples if one.name == "meshcron_job_status"]
    yield "metrics", {one["job_name"]: one["status"] for one in labels}, expected
    yield "stats", agent.call("GET", "/v1/stats")["jobs"]["needs_attention"], len(attention)
    for row in report.cli("ls"):
        yield f"ls {row[0]}", row[3][: len(HOME[row[0]][1])], HOME[row[0]][1]
        yield f"show {row[0]}", dict(report.cli("show", row[0]))["health"].partition(":")[0], expected[row[0]]
    headline, *lines = report.output("status").stdout.splitlines()
    counts = "5 failed, 2 overdue, 2 acknowledged, 1 disabled, 3 OK"
    yield "status", headline, f"7 of 13 jobs need attention ({counts}). nas is asleep."
    yield "status jobs", {name: word for word, name in re.findall(r"(?m)^  (\w+) +(\S+):", "\n".join(lines))}, attention

    def on_page(path):
        return {re.search(r"/ui/jobs/([\w-]+)", row)[1]: re.search(STATUS, row)[1].strip() for row in report.rows(path)}

    yield "jobs page", on_page("/ui/jobs"), {name: word for name, (_, _, word) in HOME.items()}
    tiles = re.findall(r'status=(\w+)">\s*<b>(\d+)</b>', page(report.browser, "/ui/"))
    yield "overview", {key: int(n) for key, n in tiles if key in attention.values()}, Counter(attention.values())
    for status in set(expected.values()):
        names = sorted(name for name in expected if expected[name] == status)
        yield f"ls --status {status}", [row[0] for row in report.cli("ls", "--status", status)], names
        yield f"?health={status}", [job["name"] for job in agent.call("GET", f"/v1/jobs?health={status}")], names
        yield f"page of {status}", sorted(on_page(f"/ui/jobs?status={status}")), names
    for status, names in {"paused": ["forgotten"], "running": ["hung"]}.items():  # both are overdue too
        found = agent.call("GET", f"/v1/jobs?health_includes={status}")
        yield f"ls --status {status}", [row[0] for row in report.cli("ls", "--status", status)], names
        yield f"?health_includes={status}", [job["name"] for job in found], names
        yield f"page of {status}", sorted(on_page(f"/ui/jobs?status={status}")), names


@pytest.mark.named
def test_all_interfaces_agree_on_the_status_of_jobs(tmp_path, ledger):
    """The cluster has a server and a sleeping NAS. Jobs fail, become overdue and are acknowledged, and each interface
    shows the same status for them. That the NAS sleeps is not by itself shown as a problem."""
    with home(tmp_path, ledger) as (server, nas), NamedTemporaryFile(dir=tmp_path) as marker:
        add_and_run(server, "fine")
        add_and_run(server, "on-nas", machine="nas")
        add_and_run(server, "on-nas-failed", "exit 3", machine="nas")
        add_and_run(server, "needs-nas", needs=["nas"])
        nas.kill()
        wait_for(lambda: server.mesh["failed"], "the NAS to be offline", WAIT_SECONDS)
        server.call("PATCH", "/v1/jobs/needs-nas", {"schedule": "@every 1s"})
        wait_for(lambda: server.call("GET", "/v1/jobs/needs-nas")["status"] == "skipped", "a superseded run")
        report = Report(server, [])
        cause_problems(server, marker.name)
        wrong = [f"{what}: shows {shown}, expected {want}" for what, shown, want in statuses(report) if shown != want]
        assert not wrong, "\n".join(wrong)
        for name in HOME.keys() - {"fine", "needs-nas", "on-nas", "parent"}:
            server.call("DELETE", f"/v1/jobs/{name}")
        add_and_run(server, "parent")
        status = report.output("status")
        assert status.stdout.splitlines()[0] == "All 4 jobs are OK. nas is asleep."
        assert ("warning" in status.stderr, "without a matching machine" in status.stdout) == (False, False)
        assert "Nothing needs attention" in page(report.browser, "/ui/")
        assert "\nmeshcron_members_asleep 1" in server.client("GET", "/metrics").body.decode()


MONITORED = {
    "blacked-out": "unrunnable",
    "checked": "waiting",
    "failed-then-killed": "failed",
    "fine": "ok",
    "missed": "missed",
    "on-nas": "paused",
    "overdue": "overdue",
    "overdue-then-failed": "failed",
    "split": "failed",
}
"""The status of each job. The last run of `missed` and of `split` has succeeded."""


def sensor_state(agent, name):
    """What the sensor of the recipe for Home Assistant shows for a job."""
    recipes = (ROOT / "docs/recipes.md").read_text()
    text = re.search(r"```yaml\n(command_line:.*?)```", recipes, re.DOTALL)[1]
    sensor = yaml.safe_load(text)["command_line"][0]["sensor"]
    response = agent.call("GET", urlsplit(sensor["command"].split()[-1]).path.replace("backup", name))
    return Template(sensor["value_template"], undefined=StrictUndefined).render(value_json=response)


def run_on_schedule(agent, name, **fields):
    """Let a job have one scheduled run, because a manual run ignores pauses and is never missed."""
    due = datetime.now(UTC) + timedelta(seconds=3)
    agent.call("PATCH", f"/v1/jobs/{name}", {"schedule": f"@at {due:%FT%TZ}", **fields})


def cause_hidden_problems(server, marker):
    """`split` fails on the NAS until `marker` exists, and then runs without the NAS."""
    here = {"tags": {"meshcron.host": "server"}}
    for name in ("overdue", "overdue-then-failed"):
        add_and_run(server, name, overdue_after="2s")
    for name in ("fine", "missed"):
        add_and_run(server, name)
    add_and_run(server, "on-nas", machine="nas")
    add_and_run(server, "failed-then-killed", "exit 3")
    server.call("PATCH", "/v1/jobs/failed-then-killed", {"command": "exec sleep 120"})
    server.call("POST", "/v1/jobs/failed-then-killed/run")
    kill = Run("failed-then-killed", {"server": ["killed"]}, 0)
    earlier = {server.executions(kill.job)[0]["run_id"]}
    wait_for(lambda: advance(server, kill, earlier), "the kill", WAIT_SECONDS)
    server.add("blacked-out", schedule="0 3 * * *", blackout=["02:00-04:00"])
    server.add("checked", only_if="false", **here)
    server.call("POST", "/v1/jobs/checked/run")
    server.add("split", f'[ "$MESHCRON_AGENT" = server ] || [ -e {marker} ]')
    for _ in range(2):
        server.call("POST", "/v1/jobs/split/run?wait=30")
    server.call("POST", "/v1/pause", {"tag": "meshcron.host=nas"})
    run_on_schedule(server, "split", schedule=yearly(datetime.now(UTC) + timedelta(seconds=5)))
    server.call("PATCH", "/v1/jobs/missed", {"tags": {"role": "none"}, "disabled": True})  # otherwise it is refused
    run_on_schedule(server, "missed", disabled=False)
    wait_for(lambda: server.call("GET", "/v1/jobs/split")["last_run"]["status"] == "success", "split", WAIT_SECONDS)
    for name in ("overdue", "overdue-then-failed"):
        wait_for_status(server, name, "overdue")
    server.call("PATCH", "/v1/jobs/overdue-then-failed", {"command": "exit 3"})
    server.call("POST", "/v1/jobs/overdue-then-failed/run?wait=30")
    wait_for_status(server, "missed", "missed")
    wait_for_status(server, "checked", "waiting")


def failure_counts(agent):
    """The failed and the resolved failures in the counts, and in the marks of the day."""
    counts = agent.call("GET", "/v1/history/counts")
    marks = [mark for row in agent.call("GET", "/v1/day") for mark in row["marks"] if mark["status"] == "failed"]
    counted = tuple(sum(one[key] for one in counts) for key in ("failed", "mended"))
    today = agent.call("GET", "/v1/stats")["today"]
    if not agent.call("GET", f"/v1/history?until={today['since']}"):  # midnight has not passed
        assert (today["failed"], today["mended"]) == counted
    return counted, (sum(not one["mended"] for one in marks), sum(one["mended"] for one in marks))


@pytest.mark.slow
@needs_program("promtool")
def test_the_monitoring_examples_of_the_manual_agree_with_the_status_of_jobs(tmp_path, ledger):
    """The last run of a job does not say whether it is fine. The rules for Prometheus, the sensor for Home Assistant
    and the statistics follow its status instead."""
    with home(tmp_path, ledger) as (server, _):
        cause_hidden_problems(server, tmp_path / "repaired")
        health = {job["name"]: job["health"] for job in server.call("GET", "/v1/jobs")}
        assert {name: one["status"] for name, one in health.items()} == MONITORED
        assert [name for name in MONITORED if not health[name]["warning"]] == ["checked", "fine", "on-nas"]
        assert {name: sensor_state(server, name) for name in MONITORED} == MONITORED
        others = {"overdue": ["overdue"], "did_not_run": ["missed"]}
        check_alerts(
            tmp_path, scrape(server), 1, failed=["failed-then-killed", "overdue-then-failed", "split"], **others
        )
        assert failure_counts(server) == ((4, 0), (4, 0))
        report = Report(server, [])
        counts = "3 failed, 1 overdue, 1 missed, 1 unable to run, 1 waiting, 1 paused, 1 OK"
        headline = report.output("status").stdout.splitlines()[0]
        assert headline == f"5 of 9 jobs need attention ({counts}). nas is paused."
        also = {"overdue-then-failed": "overdue", "missed": "unrunnable"}
        for status in set(MONITORED.values()):
            shown = [re.search(r"/ui/jobs/([\w-]+)", row)[1] for row in report.rows(f"/ui/jobs?status={status}")]
            assert sorted(shown) == [name for name in MONITORED if status in (MONITORED[name], also.get(name))]

        (tmp_path / "repaired").touch()
        server.call("POST", "/v1/unpause", {"tag": "meshcron.host=nas"})
        server.call("POST", "/v1/jobs/split/run?wait=30")
        server.call("POST", "/v1/jobs/overdue-then-failed/toggle")
        assert [sensor_state(server, name) for name in ("on-nas", "split")] == ["ok", "ok"]
        check_alerts(tmp_path, scrape(server), 1, failed=["failed-then-killed"], **others)
        assert failure_counts(server) == ((2, 2), (2, 2))
