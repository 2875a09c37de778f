"""Enabling or disabling a job from a file warns that `apply` resets it, as the command line does."""

from __future__ import annotations

from html import unescape

import pytest

from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.web.reading import page

WARNING = '"backup" comes from a file: the next "meshcron apply" resets it'


def apply(admin, name, source):
    body = {"jobs": [{"name": name, "schedule": "@daily", "command": "true"}], "source": source}
    assert Client(admin.port, SECRETS["admin"])("POST", "/v1/apply", body).status == 200


@pytest.mark.parametrize("source", ["files", "dkron", ""])
@pytest.mark.parametrize(("path", "form"), [("/ui/jobs/backup", {}), ("/ui/jobs?q=b", {"pick": "backup"})])
def test_only_a_job_from_a_file_gets_the_warning(admin, source, path, form):
    apply(admin, "backup", source)
    for action in ("disable", "enable"):
        url = admin.send(path, do=action, **form).headers["Location"]
        assert (WARNING in unescape(page(admin, url))) == (source == "files")
    assert WARNING not in unescape(page(admin, path))


def test_the_list_keeps_its_filter_and_drops_the_earlier_warning(admin):
    apply(admin, "backup", "files")
    apply(admin, "build", "")
    url = admin.send("/ui/jobs?q=b", do="disable", pick="backup").headers["Location"]
    url = admin.send(url, do="disable", pick="build").headers["Location"]
    assert url == "/ui/jobs?q=b&done=disable-1-1893456000&job=build"
