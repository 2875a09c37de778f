"""The warnings of a write, and the advice that `doctor` reads for the stored jobs."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.api.api_client import Client
from tests.unit.api.bad_input import BAD_DESCRIPTIONS
from tests.unit.api.samples import imported

JOB = {"name": "dump", "schedule": "@daily", "command": "true"}
HOOK = {"name": "chat", "to": "https://hooks.example.org/a"}


def warnings(admin: Client, **fields: Any) -> list[str]:
    response = admin("POST", "/v1/jobs", JOB | fields)
    assert response.status in {200, 201}, response.json
    return list(response.json.get("warnings", ()))


def stored(admin: Client) -> list[str]:
    return [". Try: ".join(filter(None, (one["text"], one["remedy"]))) for one in admin("GET", "/v1/advice").json]


def test_events_that_lose_alerts_get_a_warning_until_they_are_restored(admin: Client) -> None:
    admin("POST", "/v1/notify", HOOK)
    assert warnings(admin) == []
    expected = (
        'the events of "dump" replace those of chat, so no alert is sent when it fails or misses a run or is overdue. '
        "Try: meshcron set dump --notify on=success,failure,recovery,missed"
    )
    assert admin("PATCH", "/v1/jobs/dump", {"notify": {"on": ["success"]}}).json["warnings"] == [expected]
    assert stored(admin) == [expected]
    restored = admin("PATCH", "/v1/jobs/dump", {"notify": {"on": ["success", "failure", "recovery", "missed"]}})
    assert ("warnings" in restored.json, stored(admin)) == (False, [])


@pytest.mark.parametrize(
    ("receiver", "notify", "count"),
    [
        ({}, {"on": ["failure"]}, 1),
        ({}, {"on": ["failure", "missed"]}, 0),
        ({}, {"on": ["success"], "to": []}, 0),
        ({"on": ["failure"]}, {"on": ["failure", "success"]}, 0),
        ({"on": ["output"]}, {"on": ["success"]}, 0),
        ({"every_job": False}, {"on": ["success"]}, 0),
        ({"every_job": False}, {"on": ["success"], "to": ["chat"]}, 1),
    ],
)
def test_only_the_alerts_of_the_jobs_own_receivers_count(
    admin: Client, receiver: dict[str, Any], notify: dict[str, Any], count: int
) -> None:
    admin("POST", "/v1/notify", HOOK | receiver)
    assert len(warnings(admin, notify=notify)) == count


@pytest.mark.parametrize(
    "fields",
    [
        {"command": "pg_dumpall | gzip >/srv/all.gz"},
        {"command": "sudo systemctl start backup"},
        {"command": "https://example.org/cron"},
        {"command": r"date +\%F"},
        {"command": "pgrep x || x"},
        {"env": {"CRON_TZ": "Europe/Berlin"}},
    ],
)
def test_a_stored_job_gets_the_warnings_of_its_creation(admin: Client, fields: dict[str, Any]) -> None:
    found = warnings(admin, **fields)
    assert (len(found), stored(admin)) == (1, found)


def test_a_stored_job_gets_no_hints_and_no_advice_that_it_has_followed(admin: Client) -> None:
    warnings(admin, run_as_user="app", env={"HOME": "/srv", "SHELL": "/bin/sh"}, cwd="/srv")
    assert stored(admin) == []


def test_what_an_import_sets_on_purpose_gets_no_advice(admin: Client) -> None:
    admin("POST", "/v1/notify", HOOK)
    variables = "SHELL=/bin/bash\nHOME=/srv\nMAILTO=ops\nCRON_TZ=UTC\nRANDOM_DELAY=5\n"
    imported(admin, f"{variables}0 3 * * * -n backup\n", user="root", cron="cronie")
    (job,) = admin("GET", "/v1/jobs").json
    assert admin("PATCH", f"/v1/jobs/{job['name']}", {"disabled": False, "tags": None}).json["notify"]["on"]
    assert stored(admin) == []


def test_the_import_plan_names_the_option_for_a_keep_alive_line(admin: Client) -> None:
    lines = imported(admin, "* * * * * pgrep x || x\n* * * * * pgrep y || y &\n", user="root")
    assert [any(one.endswith("--overdue-after never") for one in line["remarks"]) for line in lines] == [True, False]


@pytest.mark.parametrize("description", BAD_DESCRIPTIONS)
def test_an_invalid_description_is_ignored_with_a_warning(admin: Client, description: object) -> None:
    (warning,) = warnings(admin, description=description)
    assert warning.startswith("description")
    warnings(admin, description="notes")
    for method, body in (("PUT", JOB), ("PATCH", {})):
        job = admin(method, "/v1/jobs/dump", body | {"description": description, "owner": method}).json
        assert (job["description"], job["owner"], job["warnings"]) == ("notes", method, [warning])
