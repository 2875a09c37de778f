"""Saving a job of an earlier release in the current web form does not change the job."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote, urlencode

import pytest

from tests.released.releases import R_AF03D821, Release, releases_since
from tests.released.upgraded import upgraded
from tests.unit.web.job_form import fields


@pytest.mark.parametrize("release", releases_since(R_AF03D821), indirect=True, ids=str)
def test_saving_the_unedited_web_form_of_a_job_from_an_earlier_release_changes_no_field(
    release: Release, tmp_path: Path
) -> None:
    with upgraded(release, tmp_path) as agent:
        client, before = agent.client, agent.call("GET", "/v1/export")
        assert [job["name"] for job in before] == [job["name"] for job in release.responses["jobs"]]
        headers = {"Content-Type": "application/x-www-form-urlencoded", "Origin": f"http://127.0.0.1:{client.port}"}
        for job in before:
            path = f"/ui/jobs/{quote(job['name'])}/edit"
            form = {
                name: text.replace("\n", "\r\n") for name, text in fields(client("GET", path).body.decode()).items()
            }
            response = client("POST", path, headers=headers, raw=urlencode(form).encode())
            assert response.status == 303, (path, response.body)
        assert agent.call("GET", "/v1/export") == before
