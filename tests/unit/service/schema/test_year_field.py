"""A schedule of AWS ends with the year. Read with the seconds first, its daily run would be hourly."""

from __future__ import annotations

import pytest

from meshcron.errors import InvalidRequest
from meshcron.service.schema.forms import job_form, job_patch

BODY = {"name": "report", "command": "true"}
AWS = "0 9 * * ? *"


@pytest.mark.parametrize("schedule", [AWS, "0 9 ? * 2 *", "TZ=UTC 0/5 * * * ? *", "@daily; 0 9 1 * ? *"])
def test_a_new_schedule_of_aws_is_refused(schedule: str) -> None:
    with pytest.raises(InvalidRequest, match="seems to end with a year"):
        job_form(BODY | {"schedule": schedule})
    with pytest.raises(InvalidRequest, match="seems to end with a year"):
        job_patch({"schedule": schedule}, job_form(BODY | {"schedule": "@daily"}))


@pytest.mark.parametrize("schedule", ["0 9 * * * *", "0 0 9 * * ?", "0 0 9 ? * *", "0 9 * * ?"])
def test_a_schedule_without_a_year_is_accepted(schedule: str) -> None:
    assert job_form(BODY | {"schedule": schedule}).schedule == schedule


def test_a_stored_job_keeps_its_schedule_of_aws() -> None:
    stored = job_form(BODY | {"schedule": AWS}, is_restore=True)
    assert job_patch({"timeout": "1h"}, stored).schedule == AWS
    assert job_form(BODY | {"schedule": AWS, "command": "false"}, stored).schedule == AWS
