"""Disabling a parent warns about the children that it keeps from running."""

from __future__ import annotations

from html import unescape

import pytest

from tests.unit.api.jobs.family import WARNING, add_family
from tests.unit.web.reading import page


@pytest.fixture(autouse=True)
def family(cluster, monkeypatch):
    add_family(cluster, monkeypatch)


@pytest.mark.parametrize(("path", "form"), [("/ui/jobs/photos", {}), ("/ui/jobs?q=o", {"pick": "photos"})])
def test_the_page_after_disable_warns_until_the_parent_is_enabled(admin, path, form):
    url = admin.send(path, do="disable", **form).headers["Location"]
    assert WARNING in unescape(page(admin, url))
    admin.send(path, do="enable", **form)
    assert WARNING not in unescape(page(admin, url))
