"""The advice for jobs that run more often than their author expects."""

import pytest
from msgspec.structs import replace

from tests.unit.service.advice.reviewed import job, member, messages, review

ALONE = [member("web1")]
PARENT = {"parent_jobs": ["export"]}
BOTH = (
    '"dump" runs after its parent, and also on its own schedule (@daily). Try: meshcron set dump --schedule @manually'
)


def test_giving_a_parent_to_a_scheduled_job_causes_a_warning():
    assert messages(ALONE, PARENT, **PARENT) == [BOTH]
    assert messages(ALONE, PARENT, schedule="@manually", **PARENT) == []
    assert messages(ALONE, {"parent_jobs": None}) == []
    assert messages(ALONE, {"timeout": "1h"}, **PARENT) == []


@pytest.mark.parametrize("patch", [None, PARENT | {"schedule": "@daily"}])
def test_a_request_with_both_a_parent_and_a_schedule_gets_only_a_hint(patch):
    assert messages(ALONE, patch, hints=True, **PARENT) == [BOTH]
    assert messages(ALONE, patch, **PARENT) == []
    assert review(ALONE).of_stored(job(**PARENT)) == []


@pytest.mark.parametrize("schedule", ["0 9 * * ? *", "0 9 ? * 2 *", "TZ=UTC 0/5 * * * ? *", "@daily; 0 9 1 * ? *"])
def test_a_stored_schedule_of_aws_gets_a_warning(schedule):
    stored = replace(job(), schedule=schedule)
    assert ["seems to end with a year" in advice.text for advice in review(ALONE).of_stored(stored)] == [True]
    assert review(ALONE).of_planned(stored, {"timeout": "1h"}) == []


@pytest.mark.parametrize("schedule", ["0 9 * * * *", "0 0 9 * * ?", "0 0 9 ? * *", "0 9 * * ?", "TZ=UTC 0 ? * * *"])
def test_a_schedule_without_a_year_gets_no_warning(schedule):
    assert messages(ALONE, schedule=schedule) == []
