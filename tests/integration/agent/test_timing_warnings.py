"""Each way to edit a job shows the warnings about its scheduled times. The web form accepts working days."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from tests.integration.agent.test_change_warnings import signed_in
from tests.integration.agent.test_changes import agent
from tests.integration.cli.agent_cli import cli
from tests.unit.web.job_form import fields
from tests.unit.web.reading import page, words

__all__ = ["agent", "cli"]

WAYS = ("patch", "put", "apply", "form")


def passed_job(name, **more):
    """A job whose time has just passed, so that it is due when it is created."""
    at = datetime.now(UTC) - timedelta(seconds=2)
    return {"name": name, "schedule": f"@at {at:%Y-%m-%dT%H:%M:%SZ}", "command": "true", **more}


def edited(agent, way, job, change):
    """Edit a job, and return the warnings or the text of the next page."""
    path = f"/jobs/{job['name']}"
    if way == "apply":
        return str(agent.call("POST", "/v1/apply", {"jobs": [job | change]})["changes"][0].get("warnings"))
    if way in {"patch", "put"}:
        return str(agent.call(way.upper(), f"/v1{path}", change if way == "patch" else job | change).get("warnings"))
    browser = signed_in(agent)
    if way == "button":
        response = browser.send(f"/ui{path}", do="enable")
    else:
        form = fields(page(browser, f"/ui{path}/edit"))
        response = browser.post(f"/ui{path}/edit", **form | {key: value or "" for key, value in change.items()})
    return words(page(browser, response.headers["Location"]))


@pytest.mark.parametrize("way", [*WAYS, "button"])
def test_enabling_an_at_job_after_its_time_warns(agent, way):
    job = passed_job(f"late-{way}", disabled=True)
    agent.call("POST", "/v1/jobs", job)
    assert "will not run, because its time" in edited(agent, way, job, {"disabled": False})


def test_the_command_enable_warns_until_the_job_has_run(agent, cli):
    agent.call("POST", "/v1/jobs", passed_job("late", disabled=True))
    assert "Try: meshcron run late, or schedule it for a later time" in cli("enable", "late").stderr
    cli("run", "late", "--wait")
    assert cli("disable", "late").stderr + cli("enable", "late").stderr == ""


def test_the_form_stores_a_working_day_and_refuses_it_with_a_day_of_the_week(agent):
    job = {"name": "pay", "schedule": "@manually", "command": "true"}
    agent.call("POST", "/v1/jobs", job)
    assert "on the last weekday of the month" in edited(agent, "form", job, {"schedule": "0 9 LW * *"})
    browser = signed_in(agent)
    form = fields(page(browser, "/ui/jobs/pay/edit"))
    assert form["schedule"] == "0 9 LW * *"
    refused = browser.post("/ui/jobs/pay/edit", **form | {"schedule": "0 9 LW * MON-FRI"})
    assert "W cannot be combined with a day of week" in words(refused.body.decode())


def with_child(agent, prefix):
    """Add hourly parents at :00 and :10 with a child, and return the second parent."""
    parents = [
        {"name": f"{prefix}-{name}", "schedule": f"{minute} * * * *", "command": "true", "disabled": True}
        for name, minute in {"dump": 0, "sync": 10}.items()
    ]
    child = {"name": f"{prefix}-report", "command": "true", "parent_jobs": [parent["name"] for parent in parents]}
    for job in (*parents, child):
        agent.call("POST", "/v1/jobs", job)
    return parents[1]


@pytest.mark.parametrize("way", WAYS)
def test_moving_a_parent_warns_only_if_it_changes_the_order(agent, way):
    sync = with_child(agent, way)
    warning = "changes the order of the parents of"
    later = edited(agent, way, sync, {"schedule": "20 * * * *"})
    assert warning not in later
    assert f"Runs after {way}-sync" in agent.call("GET", f"/v1/jobs/{way}-report")["pairing"]
    close_to_the_next = edited(agent, way, sync, {"schedule": "50 * * * *"})
    assert warning in close_to_the_next
    if way == "form":
        assert "runs after form-sync" in later
        assert "runs after form-dump" in close_to_the_next


@pytest.mark.parametrize(
    ("minutes", "last", "warnings"),
    [((55, 30), "sync", 0), ((25, 50), "sync", 0), ((20, 0), "dump", 1)],
    ids=["apart", "both later", "exchanged"],
)
def test_apply_moves_two_parents_one_after_the_other_and_warns_of_their_final_order(agent, minutes, last, warnings):
    prefix = f"both-{minutes[0]}"
    sync = with_child(agent, prefix)
    agent.call("PATCH", f"/v1/jobs/{prefix}-sync", {"schedule": "20 * * * *"})
    dump = sync | {"name": f"{prefix}-dump"}
    jobs = [job | {"schedule": f"{minute} * * * *"} for job, minute in zip((dump, sync), minutes, strict=True)]
    for dry_run in (True, False):
        changes = agent.call("POST", "/v1/apply", {"jobs": jobs, "dry_run": dry_run})["changes"]
        assert sum("changes the order" in str(change) for change in changes) == warnings
    assert f"Runs after {prefix}-{last}" in agent.call("GET", f"/v1/jobs/{prefix}-report")["pairing"]


def test_moving_a_parent_warns_if_it_has_too_many_children_to_keep_their_order(agent):
    sync = with_child(agent, "many")
    child = {"command": "true", "parent_jobs": ["many-dump", "many-sync"]}
    agent.call("POST", "/v1/apply", {"jobs": [child | {"name": f"many-{number}"} for number in range(99)]})
    assert edited(agent, "patch", sync, {"schedule": "11 * * * *"}) == "None"
    agent.call("POST", "/v1/jobs", child | {"name": "many-last"})
    assert 'for the others, such as "many-last"' in edited(agent, "patch", sync, {"schedule": "12 * * * *"})


def test_set_states_the_pairing_of_the_children_after_each_change_of_a_schedule(agent, cli):
    with_child(agent, "set")
    assert '"set-report" runs after set-sync' in cli("set", "set-sync", "--schedule", "12 * * * *").stderr
    assert "set-report" not in cli("set", "set-sync", "--retries", "1").stderr
