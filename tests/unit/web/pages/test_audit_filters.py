"""The audit log names the token of a device, and its filters find the same records on the page and in the API."""

from __future__ import annotations

import re
from urllib.parse import urlencode

import pytest

from meshcron.domain.model import Job
from meshcron.formats.audit import Note, Record
from tests.unit.api.api_fake import NODE_ID, NOW_US
from tests.unit.web.reading import page, words

LAPTOP, PHONE = "Linux #68a95f (edna)", "my (old) phone #0a1b2c (edna)"


def record(cluster, *notes, who="anna"):
    """Appends a record for each (action, name) or (action, name, detail). Their IDs count from 1."""
    for note in notes:
        cluster.audited.append(Record(len(cluster.audited) + 1, Note(f"{who}@::1 via db1", NOW_US, *note)))


def found(admin, **filters):
    """The IDs of the records that the API finds, oldest first. The page must list as many."""
    ids = [entry["id"] for entry in admin.get(f"/v1/audit?{urlencode(filters)}").json]
    assert page(admin, f"/ui/audit?{urlencode(filters)}").count("from ::1 via db1") == len(ids)
    return ids[::-1]


@pytest.mark.parametrize(("token", "shown"), [("edna", "edna"), ("local node-1", "local token")])
def test_the_token_is_named_beside_its_device_also_after_both_are_revoked(visit, admin, cluster, token, shown):
    cluster.add_token(token, "mc_of-edna", "editor", node_id=NODE_ID if token != shown else "")
    cluster.add_job("a")
    browser = visit()
    browser.send("/ui/login", token="mc_of-edna", remember="on")
    (device,) = (known for known in cluster.token_rows.values() if known.parent)
    browser.send("/ui/jobs/a", do="pause", until="")
    author = f"{device.name} ({shown})"
    assert cluster.views["a"].job.paused_by == author

    actor, edit = cluster.commands[-1][0].actor, (Job(name="", schedule="", retries=count) for count in (0, 1))
    cluster.token_rows = {id_: known for id_, known in cluster.token_rows.items() if known.name == "admin"}
    cluster.audited.append(Record(cluster.index, Note(actor, NOW_US, "job.change", "a"), *edit))
    assert [entry["who"] for entry in admin.get(f"/v1/audit?{urlencode({'who': shown})}").json] == [author]
    assert [change["who"] for change in admin.get("/v1/changes").json] == [author]
    assert f"{author} changed the job a" in words(page(admin, "/ui/audit"))
    assert f"{author} changed a" in words(page(admin, "/ui/changes"))


@pytest.mark.parametrize(
    ("who", "expected"),
    [("edna", [1, 2, 3]), (" EDNA ", [1, 2, 3]), ("linux #68A95F", [2]), (LAPTOP, [2]), ("ed", []), ("Linux", [])],
)
def test_a_token_is_found_with_its_devices(admin, cluster, who, expected):
    for author in ("edna", LAPTOP, PHONE, "edna #123456 (bob)", "Smith (edna)"):
        record(cluster, ("job.run", "a"), who=author)
    assert found(admin, who=who) == expected


def test_the_page_links_a_device_to_its_token_and_keeps_both_filters(admin, cluster):
    record(cluster, ("job.run", "a"), who=LAPTOP)
    html = page(admin, "/ui/audit?who=edna&name=a")
    assert f'<a href="/ui/audit?who=edna">{LAPTOP}</a>' in html
    assert re.findall(r'type="search" name="(\w+)" value="(\w*)"', html) == [("name", "a"), ("who", "edna")]


@pytest.mark.parametrize("name", ["nas", "NAS"])
def test_a_machine_is_found_with_its_pauses_joins_and_manual_runs(admin, cluster, name):
    record(
        cluster,
        ("invitation.use", "26d2", "by Nas"),
        ("member.tag", "Nas", "role=db"),
        ("cluster.pause", "meshcron.host=Nas", "for 2h"),
        ("cluster.resume", "meshcron.host=Nas"),
        ("job.run", "a", "as of 2030-01-01T00:00:00Z on pi, Nas with DAYS"),
        ("member.delete", "Nas~3"),
        ("cluster.pause", "role=nas"),
        ("cluster.pause", ""),
        ("invitation.use", "77aa", "by nas2"),
        ("job.run", "a", "on pi with nas"),
    )
    assert found(admin, name=name) == [1, 2, 3, 4, 5, 6]
    assert found(admin, name=name, action="Cluster.") == [3, 4]
    assert found(admin, who=name) == [1]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"name": "STRASSE"}, [3, 4, 6, 8, 9, 11]),
        ({"name": "straße", "before": 6}, [3, 4]),
        ({"name": "b"}, [3, 4, 6, 8, 9]),
        ({"name": "a"}, [1, 2, 3, 4, 5, 6, 7, 10]),
    ],
)
def test_a_job_is_found_under_its_earlier_names_without_their_other_owners(admin, cluster, filters, expected):
    record(
        cluster,
        ("job.create", "a"),
        ("job.delete", "a"),
        ("job.create", "a"),
        ("job.run", "a"),
        ("token.create", "a"),
        ("job.rename", "b", "from a"),
        ("job.create", "a"),
        ("job.pause", "other", "after 3 failed runs in a row; also b"),
        ("job.rename", "Straße", "from b"),
        ("job.run", "a"),
        ("job.run", "Straße"),
    )
    assert found(admin, **filters) == expected


@pytest.mark.parametrize(("name", "expected"), [("backup", ["backup"]), ("BACKUP", ["Backup", "backup"])])
def test_changes_ignore_the_letter_case_unless_a_job_has_exactly_that_name(admin, cluster, name, expected):
    for job in ("backup", "Backup"):
        view = cluster.add_job(job)
        cluster.audited.append(Record(view.uid, Note("anna@::1", NOW_US, "job.create", job), None, view.job))
    assert [change["name"] for change in admin.get(f"/v1/changes?name={name}").json] == expected
