"""What a user has typed survives Back, Forward, a reload and a new sign-in, and stays with its revision and its row.

CI runs the main cases in Chromium. The others, and all of them in Firefox, run by name.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec.json import encode
from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from tests.browser.chromium import Chromium
from tests.browser.demo import DemoCluster, served
from tests.browser.demo_jobs import PLANS
from tests.browser.firefox import Firefox, launched_firefox
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS

pytestmark = pytest.mark.browser

Tabs = Chromium | Firefox

SAVE = ".editor button.main"
COMMAND = ".editor [name=command]"
SCHEDULE = ".editor [name=schedule]"
UNTIL = "2031-01-31T14:00"

FORMS = {
    "/ui/new": {".editor [name=name]": "nightly", COMMAND: "one\ntwo", "[name=where]": "one"},
    "/ui/jobs/b/edit": {SCHEDULE: "5 4 * * *", COMMAND: "uptime"},
    "/ui/jobs/b": {"[name=env]": "DAY=monday", "[name=on]": "nas", "[name=until]": UNTIL},
    "/ui/settings": {
        ".add [name=receiver]": "team",
        "[name=to]": "team@example.org",
        "[name=server]": "smtp://me@mail.example.org:587",
        "[name=format]": "slack",
        ".add [name=secret]": "DB_PASSWORD",
        "[name=name]": "deploy",
        "[name=role]": "editor",
    },
    "/ui/jobs/b/rename": {"[name=new_name]": "renamed"},
    "/ui/": {"[name=until]": UNTIL, ".find input": "backup"},
    "/ui/jobs": {"[name=q]": "backup"},
    "/ui/history": {"[name=from]": "2031-01-31", "[name=agent]": "nas"},
    "/ui/audit": {"[name=name]": "backup"},
    "/ui/import": {"[name=crontab]": "0 3 * * * date", "[name=user]": "www", "[name=agent]": "pi"},
    "/ui/calendars": {".add [name=name]": "closed", "[name=text]": "2031-01-01"},
    "/ui/machines/nas": {"[name=tags]": "role=web", "[name=until]": UNTIL},
    "/ui/settings?edit=phone": {"[name=digest]": "06:30"},
    "/ui/receivers/owners": {"[name=to]": "me@example.org"},
    "/ui/new?from=b": {".editor [name=name]": "copy", SCHEDULE: "5 4 * * *"},
}
"""Input for the forms of each page, by the selector of its field."""

IN_CI = "/ui/jobs/b/edit"
"""CI visits only this page, because all forms share one script."""


@pytest.fixture
def cluster() -> DemoCluster:
    """The demo's machines with the jobs `b`, `c` and `d`. Its week of history would only cost time."""
    with ThreadPoolExecutor(1) as pool:
        cluster = pool.submit(DemoCluster, PLANS[:0]).result()
    for name in "bcd":
        cluster.add_job(name, schedule="0 3 * * *", command="broken")
    owners = Receiver(kind="mail", to="", server="smtp://mail.example.org")
    cluster.resources["receiver", "owners"] = Resource("receiver", "owners", encode(owners).decode())
    return cluster


@pytest.fixture
def url(cluster: DemoCluster) -> Iterator[str]:
    with served(cluster) as url:
        yield url


@pytest.fixture(scope="module")
def firefox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Firefox]:
    """One Firefox for all tests, because it starts slowly."""
    with launched_firefox(tmp_path_factory.mktemp("firefox")) as browser:
        yield browser


@pytest.fixture(params=["chromium", pytest.param("firefox", marks=pytest.mark.named)])
def tabs(request: pytest.FixtureRequest, url: str) -> Iterator[Tabs]:
    """A browser that is signed in as an admin."""
    browser = request.getfixturevalue(request.param)
    context = browser.new_context() if request.param == "chromium" else None
    tabs = Chromium(context) if context else browser
    tabs.new_tab(f"{url}/ui/login")
    sign_in(tabs)
    yield tabs
    if context:
        context.close()
    else:
        tabs.close_tab()


def sign_in(tabs: Tabs) -> None:
    tabs.fill("[name=token]", SECRETS["admin"])
    tabs.click_and_load("button.main")


def sign_in_elsewhere(tabs: Tabs, url: str, cluster: DemoCluster) -> None:
    """Starts another session in a new tab, and returns to the current one."""
    first = tabs.tab
    cluster.wall_us += SECOND_US
    tabs.new_tab(f"{url}/ui/login")
    sign_in(tabs)
    tabs.close_tab()
    tabs.switch_to(first)


def enter(tabs: Tabs, typed: Mapping[str, str]) -> None:
    """Sets fields of any type, also in a closed menu."""
    script = """Object.entries(arguments[0]).forEach(([selector, value]) => {
      const field = document.querySelector(selector);
      field.value = value;
      field.dispatchEvent(new Event('input', {bubbles: true}));
    })"""
    tabs.evaluate(script, typed)


def shown(tabs: Tabs, typed: Mapping[str, str]) -> dict[str, str]:
    return {selector: tabs.value(selector) for selector in typed}


def selected(tabs: Tabs) -> list[str]:
    return list(tabs.evaluate("[...document.querySelectorAll('[name=pick]:checked')].map(box => box.value)"))


def stored(tabs: Tabs) -> str:
    return str(tabs.evaluate("JSON.stringify([{...sessionStorage}, {...localStorage}, history.state])"))


def change_elsewhere(url: str, name: str, **fields: object) -> None:
    client = Client(int(url.rpartition(":")[2]))
    response = client("PATCH", f"/v1/jobs/{name}", fields, headers={"Authorization": f"Bearer {SECRETS['admin']}"})
    assert response.status == 200, response.body


def edit_schedule(tabs: Tabs, schedule: str) -> None:
    tabs.fill(SCHEDULE, schedule)
    tabs.wait_until("document.querySelector('#derived-yaml').textContent.includes(arguments[0])", schedule)


def visible_sides(tabs: Tabs) -> list[str]:
    script = "['command', 'yaml'].filter(name => document.querySelector('.editor').elements[name].checkVisibility())"
    return list(tabs.evaluate(script))


def duplicate(firefox: Firefox) -> None:
    firefox.duplicate_tab()
    firefox.wait_until("document.documentElement.matches('.script') && document.readyState === 'complete'")


def leave(tabs: Tabs) -> None:
    tabs.click_and_load(".top nav a[href$='/machines']")


@pytest.mark.parametrize(
    "path", [pytest.param(path, marks=[] if path == IN_CI else pytest.mark.named) for path in FORMS]
)
def test_input_survives_back_forward_and_a_reload_but_a_link_opens_a_fresh_form(
    tabs: Tabs, url: str, path: str
) -> None:
    """Only Firefox can duplicate a tab in a test."""
    typed = FORMS[path]
    tabs.open(f"{url}/ui/upcoming")
    tabs.open(url + path)
    fresh = shown(tabs, typed)
    enter(tabs, typed)
    leave(tabs)
    tabs.back()
    assert shown(tabs, typed) == typed
    tabs.back()
    tabs.forward()
    assert shown(tabs, typed) == typed
    tabs.reload()
    assert shown(tabs, typed) == typed
    if isinstance(tabs, Firefox):
        duplicate(tabs)
        assert shown(tabs, typed) == typed
        tabs.close_tab()
    leave(tabs)
    tabs.open(url + path)
    assert shown(tabs, typed) == fresh


def test_back_after_saving_a_job_does_not_undo_a_later_change(tabs: Tabs, url: str, cluster: DemoCluster) -> None:
    tabs.open(f"{url}/ui/jobs/b/edit")
    edit_schedule(tabs, "0 4 * * *")
    tabs.click_and_load(SAVE)
    change_elsewhere(url, "b", command="repaired", disabled=True)
    repaired = cluster.views["b"].job
    tabs.back()
    edit_schedule(tabs, "0 5 * * *")
    tabs.click_and_load(SAVE)
    assert cluster.views["b"].job == replace(repaired, schedule="0 5 * * *")


def test_an_unsaved_edit_keeps_its_revision_and_is_merged_with_a_later_change(
    tabs: Tabs, url: str, cluster: DemoCluster
) -> None:
    """The later change also reorders the list of parents. The merged form is a response to a POST, and survives a
    reload too."""
    change_elsewhere(url, "b", schedule="", parent_jobs=["d", "c"])
    tabs.open(f"{url}/ui/jobs/b/edit")
    enter(tabs, {"[name=owner]": "ada"})
    leave(tabs)
    change_elsewhere(url, "b", command="repaired", disabled=True, parent_jobs=["c"])
    repaired = cluster.views["b"].job
    tabs.back()
    tabs.click_and_load(SAVE)
    assert tabs.text("[role=alert]").endswith("The form combines both versions.")
    assert cluster.views["b"].job == repaired
    tabs.reload()
    tabs.click_and_load(SAVE)
    assert cluster.views["b"].job == replace(repaired, owner="ada")


def test_a_reload_keeps_the_yaml_that_is_being_edited_also_after_the_job_was_renamed(
    tabs: Tabs, url: str, cluster: DemoCluster
) -> None:
    tabs.open(f"{url}/ui/jobs/b/edit")
    tabs.click_and_load("[name=do][value=yaml]")
    text = tabs.value("[name=yaml]") + "nice: 3 # low"
    tabs.fill("[name=yaml]", text)
    tabs.reload()
    assert (tabs.value("[name=yaml]"), visible_sides(tabs)) == (text, ["yaml"])
    view = cluster.views.pop("b")
    cluster.views["renamed"] = replace(view, job=replace(view.job, name="renamed"))
    tabs.click_and_load(SAVE)
    tabs.reload()
    tabs.click_and_load(SAVE)
    assert cluster.views["renamed"].job == replace(view.job, name="renamed", nice=3)


def test_a_draft_that_does_not_name_its_edited_side_shows_both(tabs: Tabs, url: str) -> None:
    tabs.open(f"{url}/ui/jobs/b/edit")
    tabs.evaluate("document.querySelector('[name=editing]').remove()")
    tabs.fill(COMMAND, "uptime")
    tabs.reload()
    assert (tabs.value(COMMAND), visible_sides(tabs)) == ("uptime", ["command", "yaml"])


@pytest.mark.named
def test_an_edit_of_a_receiver_restores_only_the_fields_that_the_user_changed(tabs: Tabs, url: str) -> None:
    tabs.open(f"{url}/ui/settings?edit=phone")
    first = tabs.tab
    tabs.fill("[name=digest]", "06:30")
    tabs.new_tab(f"{url}/ui/settings?edit=phone")
    tabs.click("[type=checkbox][name=on-success]")
    tabs.click_and_load("button.main")
    tabs.close_tab()
    tabs.switch_to(first)
    assert not tabs.value("[type=checkbox][name=on-success]", "checked")
    tabs.reload()
    assert tabs.value("[type=checkbox][name=on-success]", "checked")
    assert tabs.value("[name=digest]") == "06:30"


def test_a_selection_stays_with_its_jobs_until_an_action_has_used_it(
    tabs: Tabs, url: str, cluster: DemoCluster
) -> None:
    tabs.open(f"{url}/ui/jobs?sort=name")
    tabs.click("[name=pick][value=c]")
    leave(tabs)
    cluster.add_job("a")
    tabs.back()
    assert (selected(tabs), tabs.text(".bulk output")) == (["c"], "1")
    tabs.click("[data-all]")
    cluster.add_job("aa")
    tabs.reload()
    assert selected(tabs) == ["a", "b", "c", "d"]
    tabs.click_and_load("[value=disable]")
    assert [name for name, view in cluster.views.items() if not view.job.disabled] == ["aa"]
    tabs.back()
    assert selected(tabs) == []


@pytest.mark.named
@pytest.mark.parametrize("tabs", ["firefox"], indirect=True)
def test_a_duplicated_tab_keeps_its_rows_and_its_revision(tabs: Firefox, url: str, cluster: DemoCluster) -> None:
    """Firefox copies form fields to the new tab by itself."""
    tabs.open(f"{url}/ui/jobs?sort=name")
    tabs.click("[name=pick][value=c]")
    cluster.add_job("a")
    duplicate(tabs)
    assert selected(tabs) == ["c"]
    tabs.open(f"{url}/ui/jobs/b/edit")
    edit_schedule(tabs, "0 4 * * *")
    change_elsewhere(url, "b", command="repaired", disabled=True)
    repaired = cluster.views["b"].job
    duplicate(tabs)
    tabs.click_and_load(SAVE)
    tabs.click_and_load(SAVE)
    assert cluster.views["b"].job == replace(repaired, schedule="0 4 * * *")


@pytest.mark.named
def test_a_filter_shows_what_its_table_is_filtered_by_after_back(tabs: Tabs, url: str) -> None:
    tabs.open(f"{url}/ui/jobs?q=broken")
    tabs.fill("[name=q]", "nothing")
    tabs.click_and_load(".narrow button")
    tabs.back()
    assert tabs.value("[name=q]") == "broken"


def test_the_variables_of_a_run_survive_a_typing_error_and_a_live_update(tabs: Tabs, url: str) -> None:
    typed = {"[name=env]": "DAY=monday\nMONTH may", "[name=on]": "nas"}
    tabs.open(f"{url}/ui/jobs/b")
    tabs.click(".actions > summary")
    tabs.click("[data-draft=run] summary")
    enter(tabs, typed)
    tabs.click_and_load("[data-draft=run] button")
    assert "is not NAME=VALUE" in tabs.text("#about-env")
    assert shown(tabs, typed) == typed
    tabs.reload()
    change_elsewhere(url, "b", displayname="Renewed")
    tabs.wait_until("document.querySelector('.lead').textContent.includes('Renewed')")
    assert shown(tabs, typed) == typed


@pytest.mark.named
def test_the_names_in_an_import_plan_survive_a_reload_and_stay_with_their_lines(tabs: Tabs, url: str) -> None:
    tabs.open(f"{url}/ui/import")
    tabs.fill("[name=crontab]", "0 3 * * * date")
    tabs.click_and_load(".importer button")
    tabs.fill("[name=name1]", "clock")
    tabs.reload()
    tabs.click_and_load(".importer button")
    assert tabs.value("[name=name1]") == "clock"
    tabs.reload()
    tabs.fill("[name=crontab]", "0 2 * * * uptime\n0 3 * * * date")
    tabs.click_and_load(".importer button")
    assert "uptime" in tabs.value("[name=name1]")


def test_an_open_form_can_be_submitted_after_a_sign_in_in_another_tab(
    tabs: Tabs, url: str, cluster: DemoCluster
) -> None:
    """The value of a secret is in no draft, so only the open form has it."""
    tabs.open(f"{url}/ui/settings")
    enter(tabs, {".add [name=secret]": "NEW_PASSWORD", "[name=value]": "hunter2"})
    old_key = tabs.value("[name=form_key]")
    sign_in_elsewhere(tabs, url, cluster)
    tabs.wait_until("document.querySelector('[name=form_key]').value !== arguments[0]", old_key)
    tabs.click_and_load("[value=set-secret]")
    assert "NEW_PASSWORD" in tabs.text("[data-part=secrets]")


@pytest.mark.named
def test_back_restores_a_form_that_was_refused_for_its_session(tabs: Tabs, url: str, cluster: DemoCluster) -> None:
    tabs.open(f"{url}/ui/jobs/b/edit")
    tabs.fill(COMMAND, "uptime")
    tabs.evaluate(
        "document.querySelector('.editor').addEventListener('formdata', e => e.formData.set('form_key', 'old'))"
    )
    tabs.click_and_load(SAVE)
    assert "go back, and submit the form again" in tabs.text("main")
    tabs.back()
    tabs.click_and_load(SAVE)
    assert cluster.views["b"].job.command == "uptime"


@pytest.mark.named
@pytest.mark.parametrize("in_this_tab", [True, False])
def test_input_returns_after_the_session_has_expired(
    tabs: Tabs, url: str, cluster: DemoCluster, in_this_tab: bool
) -> None:
    typed = FORMS["/ui/calendars"]
    tabs.open(f"{url}/ui/calendars")
    enter(tabs, typed)
    cluster.wall_us += 13 * 3600 * SECOND_US
    tabs.reload()
    assert "/ui/login" in tabs.url
    if in_this_tab:
        sign_in(tabs)
    else:
        sign_in_elsewhere(tabs, url, cluster)
    tabs.wait_until("document.querySelector('[name=text]')?.value")
    assert shown(tabs, typed) == typed


def test_no_credential_is_stored_and_signing_out_discards_the_drafts(tabs: Tabs, url: str) -> None:
    credentials = {
        "[name=to]": "https://hooks.example.org/hunter2",
        "[name=password]": "hunter2",
        "[name=headers]": "Authorization: hunter2",
    }
    tabs.open(f"{url}/ui/settings")
    enter(
        tabs, credentials | {"[name=server]": "smtp://me:hunter2@mail", "[name=value]": "hunter2", "[name=name]": "ci"}
    )
    tabs.open(f"{url}/ui/settings?edit=phone")
    enter(tabs, credentials | {"[name=template]": "hunter2", "[name=digest]": "06:30"})
    assert '\\"ci\\"' in stored(tabs)
    assert "06:30" in stored(tabs)
    assert not any(text in stored(tabs) for text in ("hunter2", SECRETS["admin"], tabs.value("[name=form_key]")))
    tabs.click_and_load("[data-sign-out] button")
    assert "06:30" not in stored(tabs)
    sign_in(tabs)
    tabs.back()
    tabs.back()
    assert tabs.value("[name=digest]") == ""
