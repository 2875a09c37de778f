"""The jobs in the data of 07eb1c5e keep the defaults of that release, and its rounds and open runs continue.

Each test has several steps, because parallel workers would each start the agents of a shared fixture.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from meshcron.formats import entries
from tests.integration.agent.real_agent import wait_for
from tests.released.releases import R_07EB1C5E
from tests.released.sample import FLAGS, load
from tests.released.upgraded import (
    WAIT_SECONDS,
    UpgradedAgent,
    assert_defaults_are_kept,
    known_part,
    stopped_agents,
    successful_times,
    wait_for_successes,
)

pytestmark = pytest.mark.slow

VOTER_FLAGS = ["--gate-port", "8946", "--mesh-port", "8947", "--pub-port", "8948"]

LOCAL_ZONE = "America/Bogota"
"""The zone of the machines, which no job may take for its own."""

INTERRUPTED = {"slow", "slow-remote", "http-never"}
"""The jobs whose processes ended with the agents."""


def test_the_jobs_rounds_and_open_runs_of_0_9_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    with stopped_agents(R_07EB1C5E, tmp_path, "data", "worker") as (voter, worker):
        check_the_last_entry_is_not_applied(voter)
        voter.start(*VOTER_FLAGS, TZ=LOCAL_ZONE)
        worker.flags = tuple(flag.replace("role=web", "role=db") for flag in worker.flags)
        worker.start(*FLAGS["worker"], TZ=LOCAL_ZONE)
        for agent in (voter, worker):
            agent.wait_until_ready()
        assert voter.call("GET", "/v1/jobs/last")["retries"] == 2

        check_open_runs_end(voter)
        check_history_health_and_next_times_are_kept(voter)
        assert_defaults_are_kept(voter)
        check_jobs_without_tags_run_on_both_machines(voter)
        check_runs_may_overlap(voter)
        check_jobs_print_what_they_did(voter)
        check_past_rounds_are_completed(voter)
        check_tokens_device_and_monitor_work(voter)
        assert [job["name"] for job in worker.call("GET", "/v1/local/jobs")] == ["local"]
        assert list(tmp_path.glob("*/set-aside*")) == []


@pytest.mark.expects_internal_error
@pytest.mark.nightly
def test_the_job_that_0_9_0_has_suspended_resumes_only_when_its_time_zone_is_installed(tmp_path: Path) -> None:
    with stopped_agents(R_07EB1C5E, tmp_path, "data") as [voter]:

        def annex() -> dict[str, Any]:
            found: dict[str, Any] = voter.call("GET", "/v1/jobs/annex")
            return found

        recorded = json.loads((tmp_path / "jobs.json").read_bytes())["annex"]
        zones = (tmp_path / "zones").rename(tmp_path / "missing-zones")
        voter.start(*VOTER_FLAGS)
        wait_for(lambda: "code=job_suspended" in voter.log, "the leader's look at the zone", WAIT_SECONDS)
        assert known_part(annex()["health"], recorded["health"]) == recorded["health"]

        voter.kill()
        zones.rename(tmp_path / "zones")
        voter.start(*VOTER_FLAGS)
        wait_for(lambda: annex()["health"]["status"] == "new", "the end of the suspension", WAIT_SECONDS)
        assert annex()["next"] == recorded["next"]


def check_the_last_entry_is_not_applied(voter: UpgradedAgent) -> None:
    """It gives the job `last` two retries."""
    loaded = load(shutil.copytree(voter.directory, voter.unpacked / "copy"))
    [unapplied] = (entries.decode(row.body) for row in loaded.log if row.index > int(loaded.meta["applied"].split()[0]))
    assert (unapplied.job.name, unapplied.job.retries) == ("last", 2)


def check_open_runs_end(voter: UpgradedAgent) -> None:
    """The sender got the response for `http-late` after the voter's end. Two notifications were waiting, and each
    interrupted run adds one."""

    def statuses(name: str) -> list[str]:
        return [execution["status"] for execution in voter.executions(name)]

    wait_for(lambda: statuses("http-late") == ["success"], "the result of the sender", WAIT_SECONDS)
    assert voter.executions("http-late")[0]["output"].startswith("HTTP 200 OK\nGET /late")
    for name in INTERRUPTED:
        wait_for(lambda name=name: statuses(name) in (["failed"], ["lost"]), f"the end of {name}", WAIT_SECONDS)
    assert [(one["waiting"], one["given_up"]) for one in voter.call("GET", "/v1/notify")] == [(5, 0)]


def check_history_health_and_next_times_are_kept(voter: UpgradedAgent) -> None:
    """The health of `annex` changes, because the agent finds its time zone."""
    history = json.loads((voter.unpacked / "history.json").read_bytes())
    ended = [one for one in history if one["status"] != "running"]
    found = [voter.call("GET", f"/v1/executions/{one['job_name']}/{one['id']}") for one in ended]
    assert known_part(found, ended) == ended

    recorded = json.loads((voter.unpacked / "jobs.json").read_bytes())
    names = recorded.keys() - INTERRUPTED - {"http-late", "annex"}
    expected = {name: {key: recorded[name][key] for key in ("health", "next")} for name in names}
    assert known_part({name: voter.call("GET", f"/v1/jobs/{name}") for name in names}, expected) == expected


def check_jobs_without_tags_run_on_both_machines(voter: UpgradedAgent) -> None:
    """Their logical time is in UTC. Of the children of `snapshot`, only `prune` stays on the machine of its parent."""

    def new_runs(name: str) -> list[tuple[str, str]]:
        runs = [one for one in voter.executions(name) if one["success"] and one["scheduled_at"] > R_07EB1C5E.restart_at]
        return sorted((one["node_name"], one["output"][-7:]) for one in runs)

    both = [("one", "+00:00\n"), ("two", "+00:00\n")]
    for name in ("cli-alone", "api-plain", "file-plain", "snapshot"):
        voter.call("POST", f"/v1/jobs/{name}/run")
    expected = dict.fromkeys(("cli-alone", "api-plain", "file-plain", "file-child"), both) | {"prune": both[1:]}
    wait_for(lambda: {name: new_runs(name) for name in expected} == expected, "the runs", WAIT_SECONDS)


def check_runs_may_overlap(voter: UpgradedAgent) -> None:
    def running() -> list[dict[str, str]]:
        return [one for one in voter.executions("slow") if one["status"] == "running"]

    for _ in range(2):
        voter.call("POST", "/v1/jobs/slow/run")
    wait_for(lambda: len(running()) == 2, "two runs at once", WAIT_SECONDS)
    for execution in running():
        assert voter.client("POST", f"/v1/executions/slow/{execution['id']}/kill").status < 300
    wait_for(lambda: not running(), "the end of both runs", WAIT_SECONDS)


def check_jobs_print_what_they_did(voter: UpgradedAgent) -> None:
    """They print the default umask, the digest of a secret, and the variables, shell and input of a crontab."""
    for name in ("umask", "secret", "echo-one", "echo-one-2"):
        voter.call("POST", f"/v1/jobs/{name}/run?wait=20")
        before, after = voter.executions(name)
        assert (after["status"], after["output"]) == ("success", before["output"]), name


def check_past_rounds_are_completed(voter: UpgradedAgent) -> None:
    """Each child has done the round of June 1. That of June 3 lacks the later parent: for `merge`, on the next day."""
    for child, parent, done, lacking in (
        ("report", "sync", "2026-06-01T02:30:00+00:00", "2026-06-03T02:30:00+00:00"),
        ("merge", "night", "2026-06-02T02:00:00+00:00", "2026-06-04T02:00:00+00:00"),
        ("balance", "noon", "2026-06-01T11:00:00+00:00", "2026-06-03T11:00:00+00:00"),
    ):
        assert successful_times(voter, child) == [done]
        voter.call("POST", f"/v1/jobs/{parent}/run-as-of", {"time": lacking})
        wait_for_successes(voter, child, done, lacking)


def check_tokens_device_and_monitor_work(voter: UpgradedAgent) -> None:
    """The job token `ci` starts only `umask`. The device is a viewer, like the token that remembered it."""
    runs = [("ci", "umask"), ("ci", "secret"), ("reader", "umask"), ("revoked", "umask")]
    responses = [voter.client_with(f"{token}.token")("POST", f"/v1/jobs/{job}/run") for token, job in runs]
    assert [response.status for response in responses] == [200, 403, 403, 401]

    browser = voter.client
    browser.token = None
    headers = {"Cookie": (voter.unpacked / "device.cookie").read_text().strip(), "Origin": voter.url}
    assert browser("GET", "/ui/jobs", headers=headers).status == 200
    assert browser("POST", "/v1/jobs/umask/run", headers=headers).status == 403

    assert browser("GET", (voter.unpacked / "router.ping").read_text().strip()).status == 200
    assert [one["status"] for one in voter.executions("router")] == ["success"] * 2
