"""The current build opens everything in the data directory of each release.

One agent for each release goes through all checks of that release, because its start costs more than they do.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from meshcron.formats.protocol import OLDEST
from tests.integration.agent.real_agent import wait_for
from tests.released.releases import (
    R_07EB1C5E,
    R_098D0A8A,
    R_3BABC4DC,
    R_4B78B09E,
    R_8034C91,
    R_47544F77,
    R_AF03D821,
    R_AF91F863,
    R_C02FFA9B,
    R_CC49A8D4,
    R_DE51C23F,
    RELEASES,
    Release,
    releases_since,
)
from tests.released.replicas import stored_protocol
from tests.released.sample import TUESDAY
from tests.released.upgraded import (
    UpgradedAgent,
    assert_health_is_kept,
    assert_history_is_kept,
    assert_pairings_are_kept,
    assert_past_times_are_kept,
    assert_rounds_are_kept,
    export_without_lines,
    known_part,
    output_of,
    recorded_export,
    results_of,
    statuses_of,
    upgraded,
)
from tests.unit.api.api_client import Client
from tests.unit.web.job_form import fields

WITH_RECORDED_EDITS = [R_3BABC4DC, R_AF91F863, R_DE51C23F, R_C02FFA9B]
"""The releases whose archive has `changes.json` and the token of an editor."""

type Check = Callable[[UpgradedAgent], None]

CHECKS: dict[Release, list[Check]] = {release: [] for release in RELEASES}
"""In the order of this file, in which those that change the data come last."""


def check_on(*releases: Release) -> Callable[[Check], Check]:
    def register(check: Check) -> Check:
        for release in releases:
            CHECKS[release].append(check)
        return check

    return register


def test_the_data_of_a_release_is_kept_after_an_upgrade(release: Release, tmp_path: Path) -> None:
    with upgraded(release, tmp_path) as agent:
        for check in CHECKS[release]:
            check(agent)


def permissions(client: Client, **headers: str) -> tuple[int, int]:
    """The HTTP statuses of a request that reads jobs, and of one that starts a job."""
    # The job `nowhere` does not exist, so a client that may start jobs gets 404 instead of 403.
    read, run = client("GET", "/v1/jobs", headers=headers), client("POST", "/v1/jobs/nowhere/run", headers=headers)
    return read.status, run.status


def device_permissions(agent: UpgradedAgent, name: str) -> tuple[int, int]:
    """The permissions of a browser that sends a cookie of the archive."""
    browser = agent.client
    browser.token = None
    return permissions(browser, Cookie=(agent.unpacked / f"{name}.cookie").read_text().strip(), Origin=agent.url)


# Checks that only read


@check_on(*RELEASES)
def check_a_cluster_has_the_protocol_of_the_last_release_as_soon_as_it_is_ready(agent: UpgradedAgent) -> None:
    """It does not wait for its offline machines."""
    assert stored_protocol(agent.directory) == OLDEST


@check_on(*RELEASES)
def check_jobs_keep_their_settings(agent: UpgradedAgent) -> None:
    """Every job of the release's data is returned unchanged, including acknowledged failures and pauses."""
    recorded = agent.release.responses["jobs"]
    assert known_part(agent.call("GET", "/v1/jobs"), recorded) == recorded


@check_on(*RELEASES)
def check_executions_keep_their_records_and_outputs(agent: UpgradedAgent) -> None:
    assert_history_is_kept(agent)


@check_on(*RELEASES)
def check_an_execution_interrupted_by_the_upgrade_ends_as_failed_or_lost(agent: UpgradedAgent) -> None:
    """A job was running when the old agent was killed. Its process is gone, so the upgraded agent closes the
    execution."""
    name = "forever" if agent.release == R_47544F77 else "slow"
    wait_for(lambda: statuses_of(agent, name) in (["failed"], ["lost"]), f"the end of {name}")


@check_on(*RELEASES)
def check_tokens_are_kept(agent: UpgradedAgent) -> None:
    """Tokens keep their names, roles and expiry times, and the admin token still authenticates."""
    response = agent.client_with("data/admin.token")("GET", "/v1/tokens")
    assert response.status == 200, response
    recorded = agent.release.responses["tokens"]
    assert known_part([token for token in response.json if not token["node_id"]], recorded) == recorded


@check_on(R_8034C91, *WITH_RECORDED_EDITS)
def check_tokens_keep_their_permissions(agent: UpgradedAgent) -> None:
    """The viewer reads, the editor also writes, and the revoked token stays revoked."""
    change = {"jobs": [{"name": "new", "schedule": "@manually", "command": "true"}], "dry_run": True}
    clients = [agent.client_with(f"{name}.token") for name in ("reader", "deploy", "revoked")]
    statuses = [(client("GET", "/v1/jobs").status, client("POST", "/v1/apply", change).status) for client in clients]
    assert statuses == [(200, 403), (200, 200), (401, 401)]


@check_on(*releases_since(R_8034C91))
def check_calendars_receivers_pauses_and_secrets_are_kept(agent: UpgradedAgent) -> None:
    """The API returns each resource as the release did. A receiver also keeps its password and its pending
    notification."""
    recorded = {name: agent.release.responses[name] for name in ("calendars", "notify", "pause", "secrets")}
    assert known_part({name: agent.call("GET", f"/v1/{name}") for name in recorded}, recorded) == recorded


@check_on(*releases_since(R_8034C91))
def check_the_job_export_is_unchanged(agent: UpgradedAgent) -> None:
    """The definitions of jobs show no difference after the upgrade, and jobs keep their source."""
    exported = export_without_lines(agent)
    if agent.release == R_07EB1C5E:  # this job was added after the export
        exported = [job for job in exported if job["name"] != "last"]
    assert exported == recorded_export(agent.unpacked)
    applied = {
        R_8034C91: ["applied", "applied-too"],
        R_AF03D821: ["applied"],
        R_07EB1C5E: ["file-child", "file-plain", "file-workdays"],
    }.get(agent.release, [])
    assert [job["name"] for job in agent.call("GET", "/v1/export?source=git")] == applied


@check_on(*releases_since(R_8034C91))
def check_the_audit_log_is_kept(agent: UpgradedAgent) -> None:
    """All audit entries keep their actor, their time, and their old and new values."""
    recorded = json.loads((agent.unpacked / "audit.json").read_bytes())
    audit = agent.call("GET", "/v1/audit?count=1000")
    if agent.release == R_07EB1C5E:  # this job was added and edited after the recording
        audit = [entry for entry in audit if entry["name"] != "last"]
    if agent.release == R_098D0A8A:  # its second backup followed the recording
        assert audit.pop(0)["action"] == "cluster.backup"
    assert known_part(audit, recorded) == recorded


@check_on(*releases_since(R_8034C91))
def check_the_changes_from_before_an_upgrade_can_be_reverted(agent: UpgradedAgent) -> None:
    changes = agent.call("GET", "/v1/changes")
    assert changes
    for change in changes:
        response = agent.client("POST", f"/v1/changes/{change['id']}/revert", {"dry_run": True})
        assert response.status == (409 if change["obstacle"] else 200), response


@check_on(R_8034C91)
def check_a_run_that_waited_for_a_lock_starts(agent: UpgradedAgent) -> None:
    """Before the upgrade, a manual run of `backup` was waiting for the lock that `slow` held. It now runs
    and succeeds."""

    def finished() -> list[dict[str, Any]]:
        found = [one for one in agent.executions("backup") if one["run_id"] == "16-m52"]
        return [one for one in found if one["status"] in {"success", "failed", "skipped", "lost"}]

    [execution] = wait_for(finished, "the end of the waiting run")
    assert (execution["status"], output_of(agent, execution)) == ("success", "backup at level 9\n")


@check_on(R_AF03D821)
def check_an_upgrade_keeps_the_members_and_the_invitations_and_the_cluster_key(agent: UpgradedAgent) -> None:
    """The old release had a voter, an offline worker, a partly used invitation, and a rotated cluster key. After the
    upgrade, the API shows the same roles, tags, invitation and key fingerprint."""
    members = [(one["Name"], one["voter"], one["assigned_tags"]) for one in agent.call("GET", "/v1/members")]
    assert members == [("one", True, {"rack": "7", "zone": "a"}), ("two", False, {"role": "nas"})]
    recorded = agent.release.responses["invitations"]
    assert known_part(agent.call("GET", "/v1/invitations"), recorded) == recorded
    mesh = agent.call("GET", "/v1/")["mesh"]
    assert mesh["fingerprint"] == "6151940a974bc16e"
    assert mesh["last_backup"] == "2026-12-27T11:47:31.663613Z"


@check_on(R_4B78B09E)
def check_runs_that_were_waiting_in_an_old_release_still_wait(agent: UpgradedAgent) -> None:
    """Before the upgrade, one run waits for a machine, one for an `only_if` check, and one for a container. All three
    are still waiting afterwards."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    recorded = [one for one in history if one["job_name"] in {"copy", "guarded", "dump"}]
    for one in recorded:
        # The texts that say why a run waits may change at any time.
        del one["reason"]
    assert [one["status"] for one in recorded] == ["waiting"] * 3
    assert known_part([agent.executions(one["job_name"])[0] for one in recorded], recorded) == recorded


@check_on(R_4B78B09E)
def check_remembered_browsers_and_operator_tokens_keep_their_permissions(agent: UpgradedAgent) -> None:
    """After the upgrade, a remembered browser is still signed in, and a revoked one is still signed out. An operator
    token may still start jobs, and a read-only token may not."""
    browser = agent.client
    browser.token = None
    cookies = [(agent.unpacked / f"{name}.cookie").read_text().strip() for name in ("device", "revoked")]
    assert [browser("GET", "/ui/jobs", headers={"Cookie": cookie}).status for cookie in cookies] == [200, 302]
    # The job `nowhere` does not exist, so a token that may start jobs gets 404 instead of 403.
    requests = [("family", "nowhere"), ("reader", "nowhere"), ("ci", "secret")]
    responses = [agent.client_with(f"{token}.token")("POST", f"/v1/jobs/{job}/run") for token, job in requests]
    assert [response.status for response in responses] == [404, 403, 403]


@check_on(R_47544F77)
def check_jobs_keep_their_health(agent: UpgradedAgent) -> None:
    """The jobs are failed, acknowledged, overdue, waiting, new or fine. Only `forever` changes, because its process is
    gone."""
    assert_health_is_kept(agent, *(job["name"] for job in agent.release.responses["jobs"] if job["name"] != "forever"))


@check_on(R_47544F77)
def check_a_sleeping_run_keeps_its_lock_and_waiting_runs_still_wait(agent: UpgradedAgent) -> None:
    """The run of `nap` is open on a sleeping machine, `scrub` waits for its lock, and `dump` for a container."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    recorded = [one for one in history if one["job_name"] in {"scrub", "nap", "dump"}]
    for one in recorded:
        del one["reason"]  # its text may change at any time
    assert [one["status"] for one in recorded] == ["waiting", "running", "waiting"]
    assert known_part([one for old in recorded for one in agent.executions(old["job_name"])], recorded) == recorded


@check_on(R_47544F77)
def check_a_receiver_keeps_its_waiting_notifications(agent: UpgradedAgent) -> None:
    """Three notifications were waiting. The fourth is about the interrupted run of `forever`."""
    wait_for(lambda: statuses_of(agent, "forever") != ["running"], "the end of forever")
    assert [(one["waiting"], one["given_up"]) for one in agent.call("GET", "/v1/notify")] == [(4, 0)]


@check_on(R_47544F77)
def check_devices_and_tokens_keep_their_roles(agent: UpgradedAgent) -> None:
    """One device is an operator, one a viewer, and one was revoked. So was one of the two tokens."""
    devices = [device_permissions(agent, name) for name in ("device", "guest", "revoked")]
    assert devices == [(200, 404), (200, 403), (401, 401)]
    tokens = [permissions(agent.client_with(f"{name}.token")) for name in ("reader", "revoked")]
    assert tokens == [(200, 403), (401, 401)]


@check_on(R_CC49A8D4)
def check_jobs_keep_their_warnings_and_the_causes_of_being_overdue(agent: UpgradedAgent) -> None:
    """`partial` has a warning, `upload` a disabled parent, `report` a parent that was not needed, and `nightly` a
    missed run. `hung` has an open run, whose description changes because its machine is offline now."""
    assert_health_is_kept(agent, "partial", "upload", "report", "nightly", "often")
    hung = agent.call("GET", "/v1/jobs/hung")["health"]
    assert (hung["status"], hung["overdue_since"]) == ("overdue", "2026-12-31T07:49:28.960077Z")


@check_on(R_CC49A8D4)
def check_a_failure_that_outlived_pruning_is_kept(agent: UpgradedAgent) -> None:
    assert statuses_of(agent, "often") == ["failed"] + ["success"] * 100


@check_on(R_CC49A8D4)
def check_the_runs_of_offline_machines_and_of_a_missing_container_stay_open(agent: UpgradedAgent) -> None:
    """One run waits for a container, two are open on an offline worker, and a retry waits for its machine's boot."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    # `dump` may start: the stand-in for docker has the real clock, so its container seems too old to be starting.
    others = [one for one in history if one["job_name"] not in {"slow", "dump"}]
    recorded = [one for one in others if one["status"] in {"waiting", "running"}]
    for one in recorded:
        del one["reason"]  # its text may change at any time
    assert [one["job_name"] for one in recorded] == ["moved", "nap", "hung", "sync"]
    found = [agent.call("GET", f"/v1/executions/{one['job_name']}/{one['id']}") for one in recorded]
    assert known_part(found, recorded) == recorded


@check_on(R_CC49A8D4)
def check_an_extended_device_stays_signed_in_and_the_device_that_it_replaced_does_not(agent: UpgradedAgent) -> None:
    assert [device_permissions(agent, name) for name in ("device", "revoked")] == [(200, 404), (401, 401)]


@check_on(R_3BABC4DC)
def check_jobs_with_runs_for_past_times_keep_their_health(agent: UpgradedAgent) -> None:
    """`daily` has failed for its latest time and for a backfill, which skipped `upload`. `sync` was ended by a
    shutdown, and its child `cleanup` waits for that machine. The other three have failed with the same error."""
    assert_health_is_kept(agent, "daily", "upload", "sync", "cleanup", "db1", "db2", "db3")


@check_on(*WITH_RECORDED_EDITS)
def check_the_list_of_changes_is_kept(agent: UpgradedAgent) -> None:
    recorded = json.loads((agent.unpacked / "changes.json").read_bytes())
    assert known_part(agent.call("GET", "/v1/changes"), recorded) == recorded


@check_on(R_AF91F863)
def check_past_times_keep_their_states(agent: UpgradedAgent) -> None:
    assert_past_times_are_kept(agent)
    assert_health_is_kept(agent, "daily", "upload")


@check_on(R_AF91F863)
def check_one_time_jobs_keep_their_health(agent: UpgradedAgent) -> None:
    """The only run of `dropped` was missed. A new time has cancelled the run of `postponed`, which is no problem."""
    assert_health_is_kept(agent, "dropped", "postponed")


@check_on(R_AF91F863)
def check_runs_that_ended_without_an_agent_succeed(agent: UpgradedAgent) -> None:
    """`callback` is a forked HTTP job. The ephemeral job `moved` got a new time during its run, so it stays."""
    wait_for(lambda: results_of(agent, "callback") == [("success", "HTTP 200 OK\ndone\n")] * 5, "the HTTP job")
    wait_for(lambda: results_of(agent, "moved") == [("success", "done\n")], "the ephemeral job")
    assert agent.call("GET", "/v1/jobs/moved")["next"] == "2099-01-01T00:00:00Z"


@check_on(R_AF91F863)
def check_schedules_keep_their_working_days(agent: UpgradedAgent) -> None:
    """The days are `LW` and `15W`. January 31 and February 28 are Saturdays, and February 15 is a Sunday."""

    def days(name: str) -> list[str]:
        times = agent.call("GET", f"/v1/jobs/{name}/times?since=2026-01-01T00:00:00Z&until=2026-03-01T00:00:00Z")
        return [one["logical_time"][:10] for one in times]

    assert days("monthly") == ["2026-01-30", "2026-02-27"]
    assert days("payroll") == ["2026-01-15", "2026-02-16"]


@check_on(R_DE51C23F)
def check_rounds_and_their_past_times_are_kept(agent: UpgradedAgent) -> None:
    assert_rounds_are_kept(agent)


@check_on(R_C02FFA9B)
def check_moved_parents_keep_their_order(agent: UpgradedAgent) -> None:
    assert_pairings_are_kept(agent)


# Checks that change the data


@check_on(*releases_since(R_AF03D821))
def check_saving_the_unedited_web_form_of_a_job_changes_no_field(agent: UpgradedAgent) -> None:
    client, before = agent.client, agent.call("GET", "/v1/export?all=true")
    assert [job["name"] for job in before] == [job["name"] for job in agent.release.responses["jobs"]]
    headers = {"Content-Type": "application/x-www-form-urlencoded", "Origin": f"http://127.0.0.1:{client.port}"}
    for job in before:
        path = f"/ui/jobs/{quote(job['name'])}/edit"
        form = {name: text.replace("\n", "\r\n") for name, text in fields(client("GET", path).body.decode()).items()}
        response = client("POST", path, headers=headers, raw=urlencode(form).encode())
        assert response.status == 303, (path, response.body)
    assert agent.call("GET", "/v1/export?all=true") == before


@check_on(R_CC49A8D4)
def check_a_missed_run_causes_a_recovery_for_the_receiver_that_was_notified(agent: UpgradedAgent) -> None:
    """Both receivers subscribe to `recovery`, but only `hook` to `missed`. Four notifications were waiting for
    `hook`, and the interrupted run of `slow` has added one for each receiver."""

    def waiting() -> dict[str, int]:
        return {one["name"]: one["waiting"] for one in agent.call("GET", "/v1/notify")}

    assert waiting() == {"hook": 5, "summary": 1}
    agent.call("POST", "/v1/jobs/nightly/run")
    wait_for(lambda: statuses_of(agent, "nightly") == ["skipped", "success"], "the success")
    assert waiting() == {"hook": 6, "summary": 1}


@check_on(R_3BABC4DC)
def check_an_edit_before_a_rename_and_two_deletions_are_reverted(agent: UpgradedAgent) -> None:
    ids = {(one["name"], one["action"]): one["id"] for one in agent.call("GET", "/v1/changes")}
    for change in (("draft", "change"), ("removed", "delete"), ("removed-child", "delete")):
        agent.call("POST", f"/v1/changes/{ids[change]}/revert")
    edited, child = (agent.call("GET", f"/v1/jobs/{name}") for name in ("edited", "removed-child"))
    assert (edited["command"], edited["retries"]) == ("#!/bin/sh\necho Grüße\necho original\n", 0)
    assert child["parent_jobs"] == ["removed"]


@check_on(R_3BABC4DC)
def check_a_skipped_backfill_is_repeated_with_its_time_and_parameter(agent: UpgradedAgent) -> None:
    recorded = [one for one in agent.release.responses["executions"] if one["job_name"] == "upload"]
    [skipped] = [one for one in recorded if one["as_of"] == TUESDAY]
    agent.call("POST", f"/v1/runs/{skipped['run_id']}/rerun?wait=20")
    [repeated] = agent.executions("upload")[len(recorded) :]
    assert (repeated["backfill"], repeated["node_name"], repeated["output"]) == (True, "one", f"{TUESDAY} nas\n")


def assert_secret_is_printed_again(agent: UpgradedAgent, start: Callable[[str], object]) -> None:
    """A job prints the SHA-256 of its secrets. `start` gets its path, and must cause a run."""
    name = agent.release.secret_job
    [recorded] = [one for one in agent.release.responses["executions"] if one["job_name"] == name]
    earlier = {one["id"] for one in agent.executions(name)}
    start(f"/v1/jobs/{name}")
    new = wait_for(lambda: [one for one in agent.executions(name) if one["success"] and one["id"] not in earlier], name)
    assert output_of(agent, new[0]) == recorded["output"]


@check_on(*releases_since(R_8034C91))
def check_secrets_still_decrypt(agent: UpgradedAgent) -> None:
    if agent.release == R_4B78B09E:
        agent.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
    assert_secret_is_printed_again(agent, lambda path: agent.call("POST", f"{path}/run"))


@check_on(R_AF03D821)
def check_a_job_that_is_made_standalone_still_gets_its_secrets(agent: UpgradedAgent) -> None:
    change = {"standalone": True, "schedule": "* * * * * *", "tags": {"meshcron.host": "one"}}
    assert_secret_is_printed_again(agent, lambda path: agent.call("PATCH", path, change))
