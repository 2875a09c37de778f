"""The actions on the selected jobs: what their confirmation counts, and the deletion of a chain."""

from __future__ import annotations

import pytest

from meshcron.domain.constants import INDEFINITE_US
from tests.unit.api.api_client import HttpResponse
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.api.jobs.family import add_family
from tests.unit.web.conftest import Browser, hidden
from tests.unit.web.reading import page, words


def submit(admin: Browser, action: str, names: str) -> HttpResponse:
    key = hidden(admin.get("/ui/jobs"), "form_key")
    return admin.post("/ui/jobs", [("pick", name) for name in names.split()], form_key=key, do=action)


@pytest.mark.parametrize(
    ("action", "names", "writes", "confirmation"),
    [
        ("resume", "off active", 0, "Resumed 0 jobs (00:00). 2 jobs had no pause of their own."),
        ("resume", "paused expired", 1, "Resumed paused (00:00). 1 job had no pause of its own."),
        ("pause", "paused expired active", 2, "Paused 2 jobs (00:00). 1 job was already paused."),
        ("enable", "off paused active", 1, "Enabled off (00:00). 2 jobs were already enabled."),
        ("disable", "off active", 1, "Disabled active (00:00). 1 job was already disabled."),
        ("disable", "paused active", 2, "Disabled 2 jobs (00:00)."),
        ("delete", "off active gone", 2, "Deleted 2 jobs (00:00). 1 job was already deleted."),
    ],
)
def test_a_confirmation_counts_only_the_jobs_that_have_changed(
    admin: Browser, cluster: FakeCluster, action: str, names: str, writes: int, confirmation: str
) -> None:
    cluster.add_job("active")
    cluster.add_job("off", disabled=True)
    cluster.add_job("paused", paused_until=INDEFINITE_US)
    cluster.add_job("expired", paused_until=NOW_US - 1)
    assert f'role="status">{confirmation}</p>' in page(admin, submit(admin, action, names).headers["Location"])
    assert len(cluster.commands) == writes


@pytest.fixture
def chain(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """`db` and `photos` lead to `upload`, which leads to `report`. `alone` has no relatives."""
    add_family(cluster, monkeypatch)
    cluster.add_job("report", parent_jobs=("upload",))
    cluster.add_job("alone")


@pytest.mark.usefixtures("chain")
@pytest.mark.parametrize(
    ("names", "deleted"),
    [
        ("db upload report", "report upload db"),
        ("upload photos report db", "report upload db photos"),
        ("upload alone report", "alone report upload"),
    ],
)
def test_a_selected_chain_is_deleted_children_first(
    admin: Browser, cluster: FakeCluster, names: str, deleted: str
) -> None:
    before = list(cluster.views)
    assert submit(admin, "delete", names).status == 303
    assert [command.name for command, _ in cluster.commands] == deleted.split()
    assert list(cluster.views) == [name for name in before if name not in names.split()]


@pytest.mark.usefixtures("chain")
@pytest.mark.parametrize("action", ["ask", "delete"])
def test_nothing_is_deleted_if_a_child_is_not_selected(admin: Browser, cluster: FakeCluster, action: str) -> None:
    response = submit(admin, action, "alone db upload")
    assert (response.status, cluster.commands) == (409, [])
    assert "Other jobs run after &#x27;upload&#x27;: report. No job was deleted." in words(response.body.decode())
