"""An invalid end of a pause appears beside its field, and the form keeps the input."""

from __future__ import annotations

import re

import pytest

from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import words


@pytest.mark.parametrize(
    ("path", "fields", "question"),
    [
        ("/ui/jobs/backup", {}, "Pause backup?"),
        ("/ui/", {}, "Pause all schedules?"),
        ("/ui/jobs", {"pick": "backup"}, "Pause 1 job?"),
    ],
)
@pytest.mark.parametrize(
    ("until", "error"),
    [("2020-01-01T00:00", "This time is in the past."), ("12345-01-01T00:00", "is not a time.")],
)
def test_an_invalid_end_is_shown_in_its_field_and_can_be_corrected(
    admin: Browser, cluster: FakeCluster, path: str, fields: dict[str, str], question: str, until: str, error: str
) -> None:
    cluster.add_job("backup")
    response = admin.send(path, do="pause", until=until, **fields)
    html = response.body.decode()
    assert (response.status, cluster.commands) == (400, [])
    assert words(html).startswith(question)
    assert re.search(rf'<input name="until" value="{until}"[^>]* aria-invalid="true"', html)
    assert re.search(rf'<small id="about-until" class="wrong">[^<]*{error}', html)

    kept = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', html)
    assert admin.post(path, kept, do="pause", until="2099-01-01T00:00").status == 303
    assert len(cluster.commands) == 1
