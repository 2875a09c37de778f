"""The advice on the deadlines of a job whose machine is sometimes offline."""

import re

import pytest

from meshcron.service.cluster_views import FAILED
from tests.unit.service.advice.reviewed import job, member, messages, review

BIG = {"disk": "big"}
HOME = [member("server", tags=BIG), member("laptop", sleeps=True), member("nas", sleeps=True, tags=BIG, status=FAILED)]
SERVER, LAPTOP, NAS = ({"tags": {"meshcron.host": one.name}} for one in HOME)


def test_a_daily_job_on_a_laptop_gets_the_advice_to_set_a_longer_start_deadline():
    """A laptop is often off when a daily job is due, so the run would be skipped. The warning suggests
    `--start-deadline 24h`."""
    warning = (
        '"dump" depends on laptop, which is sometimes offline. A run that cannot start within 1h '
        "(the default start deadline) is skipped. Try: meshcron set dump --start-deadline 24h"
    )
    assert messages(HOME, **LAPTOP) == [warning]
    # `meshcron doctor` gives the same warning.
    assert [one.message("dump", "command") for one in review(HOME).of_stored(job(**LAPTOP))] == [warning]


@pytest.mark.parametrize(
    ("schedule", "fields", "deadlines"),
    [
        ("@weekly", LAPTOP, ["168h"]),
        ("0 2 * * MON-FRI", LAPTOP | {"timezone": "Europe/Berlin"}, ["24h"]),
        ("@every 6h", LAPTOP, ["6h"]),
        ("0 0 29 2 *", LAPTOP, ["8784h"]),
        ("@daily", SERVER | {"needs": ["nas"]}, ["24h"]),
        ("@hourly", LAPTOP, []),
        ("*/5 9-17 * * *", LAPTOP, []),
        ("@manually", LAPTOP, []),
        ("@daily", SERVER, []),
        ("@daily", {"tags": {"disk": "big:1"}}, []),
        ("@daily", NAS | {"wake": True}, []),
        ("@daily", LAPTOP | {"catch_up": "skip"}, []),
        ("@daily", LAPTOP | {"start_deadline": "30m"}, []),
    ],
)
def test_start_deadline_advice_depends_on_schedule_and_machines(schedule, fields, deadlines):
    assert re.findall(r"--start-deadline (\w+)", " ".join(messages(HOME, schedule=schedule, **fields))) == deadlines


def test_untagged_job_gets_deadline_advice_if_the_only_machine_is_a_laptop():
    [warning] = messages(HOME[1:2])
    assert "--start-deadline 24h" in warning


def test_a_single_warning_suggests_both_start_deadline_and_overdue_after_for_a_laptop_job():
    [warning] = messages(HOME, hints=True, **LAPTOP)
    assert warning == (
        '"dump" depends on laptop, which is sometimes offline. A run that cannot start within 1h (the '
        "default start deadline) is skipped, and reported as missed. Try: meshcron set dump --start-deadline 24h "
        "--overdue-after 7d (to be notified only after 7 days without a success)"
    )
    assert messages(HOME, {"start_deadline": "24h"}, hints=True, start_deadline="24h", **LAPTOP) == []


@pytest.mark.parametrize(
    ("schedule", "fields", "days"),
    [
        ("@hourly", LAPTOP, ["7"]),
        ("@daily", LAPTOP | {"start_deadline": "24h"}, ["7"]),
        ("@daily", {}, ["7"]),
        ("@daily", SERVER | {"needs": ["nas"]}, ["7"]),
        ("@weekly", LAPTOP, ["14"]),
        ("0 2 1-10 * *", LAPTOP, ["44"]),
        ("@weekly", LAPTOP | {"weeks": 2, "starts_at": "2030-01-01T00:00:00Z"}, ["28"]),
        ("@yearly", LAPTOP, []),
        ("@daily", NAS | {"wake": True}, []),
        ("@daily", SERVER, []),
        ("@daily", {"tags": {"disk": "big:1"}}, []),
        ("@manually", LAPTOP, []),
        ("@hourly", LAPTOP | {"overdue_after": "72h"}, []),
        ("@hourly", LAPTOP | {"overdue_after": "never"}, []),
    ],
)
def test_the_overdue_after_option_is_suggested_for_jobs_on_machines_that_are_sometimes_offline(schedule, fields, days):
    found = " ".join(messages(HOME, hints=True, schedule=schedule, **fields))
    assert re.findall(r"--overdue-after (\d+)d", found) == days


@pytest.mark.parametrize("patch", [None, {"schedule": "0 3 * * *"}, {"timezone": "UTC"}])
@pytest.mark.parametrize("disabled", [False, True])
def test_a_job_whose_blackouts_cover_all_of_its_times_gets_a_warning(patch, disabled):
    warning = '"dump" cannot run: its blackouts cover all of its scheduled times. Change the schedule or the blackouts'
    fields = {"schedule": "0 3 * * *", "disabled": disabled}
    assert messages(HOME[:1], patch, blackout=["02:00-04:00"], **fields) == [warning]
    assert [one.text for one in review(HOME[:1]).of_stored(job(blackout=["02:00-04:00"], **fields))] == [warning]
    assert messages(HOME[:1], patch, blackout=["Mon-Sat 02:00-04:00"], **fields) == []
