"""The page Import."""

from __future__ import annotations

import pytest

from meshcron.errors import NoLeader
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.job_form import HIDDEN
from tests.unit.web.reading import EVIL, page

PASTED = {
    "crontab": f"@daily one\r\n\r\n@daily two {EVIL}",
    "agent": "agent1",
    "user": "root",
    "timezone": "Asia/Tokyo",
}


@pytest.fixture
def form(admin: Browser) -> dict[str, str]:
    """What the button below the plan sends. The line ends of a browser are no fault of the crontab."""
    html = admin.send("/ui/import", **PASTED).body.decode()
    assert "Add 2 jobs as disabled" in html
    assert "line end" not in html
    assert EVIL not in html
    return PASTED | dict(HIDDEN.findall(html)) | {"do": "add"}


def test_jobs_are_added_once(admin: Browser, cluster: FakeCluster, form: dict[str, str]) -> None:
    """A reload finds them, also under a name that somebody chose."""
    for _ in range(2):
        assert b"--user root --take-over" in admin.post("/ui/import", **form, name3="mine").body
        stored = {name: (view.job.disabled, view.job.timezone) for name, view in cluster.views.items()}
        assert stored == dict.fromkeys(("one-agent1", "mine"), (True, "Asia/Tokyo"))


@pytest.mark.parametrize(
    ("typed", "says"),
    [
        ({"name3": "one-agent1"}, "Another job has this name."),
        ({"name3": "a b"}, "correct the job names below"),
        ({"agent": "agent2"}, "Review the new plan first"),
        ({"timezone": "no zone!"}, 'id="about-timezone" class="wrong"'),
        ({"crontab": "@daily one\n" * 501}, "Has more than 500 lines."),
    ],
)
def test_nothing_is_added(
    admin: Browser, cluster: FakeCluster, form: dict[str, str], typed: dict[str, str], says: str
) -> None:
    html = admin.post("/ui/import", **form | typed).body.decode()
    assert (says in html, "@daily one" in html, cluster.commands) == (True, True, [])


def test_nobody_leads(admin: Browser, cluster: FakeCluster, form: dict[str, str]) -> None:
    cluster.fails = NoLeader("no majority")
    answer = admin.post("/ui/import", **form)
    assert (answer.status, b"@daily one" in answer.body) == (503, True)


def test_only_an_editor_sees_it(visit: Visit) -> None:
    editor, operator = visit().sign_in("editor"), visit().sign_in("operator")
    for path in ("/ui/", "/ui/jobs"):
        assert ("/ui/import" in page(editor, path), "/ui/import" in page(operator, path)) == (True, False)
    assert operator.get("/ui/import").status == 403


def test_the_plan_recommends_standalone_until_it_is_selected(admin: Browser, cluster: FakeCluster) -> None:
    cluster.names["node-9"] = "nas"
    assert b"Recommended: select Standalone" in admin.send("/ui/import", **PASTED).body
    html = admin.send("/ui/import", **PASTED, standalone="true").body.decode()
    assert "Recommended" not in html
    admin.post("/ui/import", **PASTED | dict(HIDDEN.findall(html)) | {"do": "add", "standalone": "true"})
    assert [view.job.standalone for view in cluster.views.values()] == [True, True]
