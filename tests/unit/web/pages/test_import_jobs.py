"""The Import page, which adds jobs from a pasted crontab."""

from __future__ import annotations

import pytest
from msgspec.structs import asdict

from meshcron.domain.crontab_link import DELETED, paused_by_crontab, with_link
from meshcron.domain.model import Job, Link
from meshcron.errors import NoLeader
from tests.unit.api.api_client import HttpResponse
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.forms import errors, submit, values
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
    """The fields that the button below the import plan sends. CRLF line endings must not cause a warning."""
    html = admin.send("/ui/import", **PASTED).body.decode()
    assert "Add 2 jobs as disabled" in html
    assert "line end" not in html
    assert EVIL not in html
    return PASTED | dict(HIDDEN.findall(html)) | {"do": "add"}


def test_resubmitting_an_import_adds_no_duplicate_jobs(
    admin: Browser, cluster: FakeCluster, form: dict[str, str]
) -> None:
    """The second request recognizes the imported jobs, including one that the user renamed."""
    for _ in range(2):
        assert b"--user root --take-over" in admin.post("/ui/import", **form, name3="mine").body
        stored = {name: (view.job.disabled, view.job.timezone) for name, view in cluster.views.items()}
        assert stored == dict.fromkeys(("one-agent1", "mine"), (True, "Asia/Tokyo"))


@pytest.mark.parametrize(
    ("typed", "error"),
    [
        ({"name3": "one-agent1"}, "Another job has this name."),
        ({"name3": "a b"}, "correct the job names below"),
        ({"agent": "agent2"}, "Review the new plan first"),
        ({"timezone": "no zone!"}, 'id="about-timezone" class="wrong"'),
        ({"crontab": "@daily one\n" * 501}, "Has more than 500 lines."),
    ],
)
def test_an_invalid_import_adds_no_job_and_keeps_the_pasted_crontab_in_the_form(
    admin: Browser, cluster: FakeCluster, form: dict[str, str], typed: dict[str, str], error: str
) -> None:
    html = admin.post("/ui/import", **form | typed).body.decode()
    assert (error in html, "@daily one" in html, cluster.commands) == (True, True, [])


def test_an_import_without_a_leader_returns_503_and_keeps_the_crontab_in_the_form(
    admin: Browser, cluster: FakeCluster, form: dict[str, str]
) -> None:
    cluster.fails = NoLeader("no majority")
    response = admin.post("/ui/import", **form)
    assert (response.status, b"@daily one" in response.body) == (503, True)


def test_the_import_page_needs_the_editor_role(visit: Visit) -> None:
    editor, operator = visit().sign_in("editor"), visit().sign_in("operator")
    for path in ("/ui/", "/ui/jobs"):
        assert ("/ui/import" in page(editor, path), "/ui/import" in page(operator, path)) == (True, False)
    assert operator.get("/ui/import").status == 403


@pytest.mark.parametrize("choice", ["true", "false"])
def test_imported_jobs_are_standalone_unless_the_user_clears_that_option(
    admin: Browser, cluster: FakeCluster, choice: str
) -> None:
    assert 'name="standalone" value="true" checked' in page(admin, "/ui/import")
    html = admin.send("/ui/import", **PASTED, standalone=choice).body.decode()
    admin.post("/ui/import", **PASTED | dict(HIDDEN.findall(html)) | {"do": "add", "standalone": choice})
    assert [view.job.standalone for view in cluster.views.values()] == [choice == "true"] * 2


def test_the_plan_says_that_exit_codes_count_and_names_a_line_that_would_fail(admin):
    form = {"crontab": "@hourly flock -n /run/a sync", "agent": "agent1", "user": "root"}
    html = admin.send("/ui/import", **form).body.decode()
    assert "Try: meshcron set sync-agent1 --concurrency forbid" in html
    assert "a run fails if its exit code is not 0" in html


def test_a_password_becomes_a_secret_and_is_not_in_the_plan(admin: Browser, cluster: FakeCluster) -> None:
    pasted = PASTED | {"crontab": "PGPASSWORD=hunter2\r\n@daily DB_PASS=hunter2 dump"}
    html = admin.send("/ui/import", **pasted).body.decode()
    plan = html.partition("</textarea>")[2]
    assert "PGPASSWORD becomes the secret PGPASSWORD" in plan
    assert [line for line in plan.splitlines() if "hunter2" in line] == []
    admin.post("/ui/import", **pasted | dict(HIDDEN.findall(html)) | {"do": "add"})
    job = cluster.views["dump-agent1"].job
    assert (job.env, job.command) == (None, 'DB_PASS="$DB_PASS_AGENT1" dump')
    assert [secret["name"] for secret in admin.get("/v1/secrets").json] == ["DB_PASS_AGENT1", "PGPASSWORD"]


def names(response: HttpResponse) -> dict[str, str]:
    return {key: text for key, text in values(response, "import").items() if key.startswith("name")}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"agent": "agent2"}, {"name1": "one-agent2", "name2": "mine"}),
        ({"crontab": "@daily new\n@daily two"}, {"name1": "new-agent1", "name2": "mine"}),
        ({"crontab": "@daily two\n@daily one"}, {"name1": "mine", "name2": "one-agent1"}),
        ({"crontab": "@daily one\n@hourly two"}, {"name1": "one-agent1", "name2": "mine"}),
        ({"crontab": "# note\n@daily one"}, {"name2": "one-agent1"}),
    ],
)
def test_a_typed_name_stays_with_its_line(admin: Browser, changed: dict[str, str], expected: dict[str, str]) -> None:
    plan = admin.send("/ui/import", **PASTED | {"crontab": "@daily one\n@daily two"})
    assert names(submit(admin, "/ui/import", plan, "import", name2="mine", **changed)) == expected


def test_a_typed_name_survives_errors_and_further_plans(admin: Browser, cluster: FakeCluster) -> None:
    shown = submit(admin, "/ui/import", admin.send("/ui/import", **PASTED), "import", name3="mine", timezone="no zone!")
    assert list(errors(shown)) == ["timezone"]
    shown = submit(admin, "/ui/import", shown, "import", timezone="UTC")
    cluster.fails = NoLeader("no majority")
    shown = submit(admin, "/ui/import", shown, "import", do="add")
    cluster.fails = None
    shown = submit(admin, "/ui/import", shown, "import", agent="agent2")
    submit(admin, "/ui/import", shown, "import", do="add")
    assert sorted(cluster.views) == ["mine", "one-agent2"]


def test_a_machine_that_has_left_stays_selected(admin: Browser) -> None:
    assert values(admin.send("/ui/import", **PASTED | {"agent": "gone"}), "import")["agent"] == "gone"


def test_a_job_that_its_crontab_has_paused_needs_attention_on_the_pages(admin, cluster):
    job = with_link(Job(name="tidy", schedule="@daily", command="tidy"), Link(machine="agent1", user="anna"))
    cluster.add_job(**asdict(paused_by_crontab(job, DELETED)))
    for path in ("/ui", "/ui/jobs/tidy"):
        html = page(admin, path)
        assert ("no longer in the crontab of anna" in html, 'value="resume"' in html) == (True, True)
        assert ("Nothing needs attention" in html, 'value="wait"' in html) == (False, False)
