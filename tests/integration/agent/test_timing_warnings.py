"""Each way to edit a job shows the warnings about its scheduled times. The web form accepts working days."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from html import unescape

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


def daily_in(hours):
    at = datetime.now(UTC) + timedelta(hours=hours)
    return {"schedule": f"{at.minute} {at.hour} * * *"}


def with_child(agent, prefix):
    """Add daily parents that are due in one and in two hours, and their child. Returns the parents."""
    parents = [
        {"name": f"{prefix}-{name}", "command": "true", "timezone": "UTC"} | daily_in(hours)
        for name, hours in {"dump": 1, "sync": 2}.items()
    ]
    child = {"name": f"{prefix}-report", "command": "true", "parent_jobs": [parent["name"] for parent in parents]}
    for job in (*parents, child):
        agent.call("POST", "/v1/jobs", job)
    return parents


@pytest.mark.parametrize("way", WAYS)
def test_moving_a_parent_warns_only_if_the_child_misses_a_run(agent, way):
    _, sync = with_child(agent, way)
    later = edited(agent, way, sync, daily_in(9))
    assert "will miss one run" not in later
    assert f"Runs after {way}-sync" in agent.call("GET", f"/v1/jobs/{way}-report")["pairing"]
    passed = unescape(edited(agent, way, sync, daily_in(-1)))
    assert f'"{way}-report" will miss one run: the time of "{way}-sync" in this round has passed' in passed
    if way == "form":
        assert "runs after form-sync" in later
        assert "runs after form-dump" in passed


@pytest.mark.parametrize(
    ("hours", "last", "warns"),
    [((2, 1), "dump", False), ((-3, -2), "sync", False), ((2, -1), "dump", True)],
    ids=["exchanged", "both passed", "one passed"],
)
def test_apply_judges_the_new_schedules_of_two_parents_together(agent, hours, last, warns):
    prefix = f"both-{hours[0]}-{hours[1]}"
    jobs = [job | daily_in(hour) for job, hour in zip(with_child(agent, prefix), hours, strict=True)]
    for dry_run in (True, False):
        changes = agent.call("POST", "/v1/apply", {"jobs": jobs, "dry_run": dry_run})["changes"]
        assert ("will miss one run" in str(changes)) == warns
    assert f"Runs after {prefix}-{last}" in agent.call("GET", f"/v1/jobs/{prefix}-report")["pairing"]


def test_set_states_the_pairing_of_the_children_after_each_change_of_a_schedule(agent, cli):
    with_child(agent, "set")
    assert '"set-report" runs after set-sync' in cli("set", "set-sync", "--schedule", daily_in(3)["schedule"]).stderr
    assert "set-report" not in cli("set", "set-sync", "--retries", "1").stderr
