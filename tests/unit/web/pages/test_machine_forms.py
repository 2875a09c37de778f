"""The forms of a machine's page: errors, changes by other users, and the question before a removal."""

from __future__ import annotations

import re
from html import unescape

import pytest
from msgspec.structs import replace

from tests.unit.web.reading import page, words

PATH = "/ui/machines/agent2"


@pytest.fixture
def assigned(cluster, monkeypatch):
    """The assigned tags of every machine. A test changes them as another admin would."""
    tags, views = {"zone": "a"}, cluster.member_views
    monkeypatch.setattr(
        cluster, "member_views", lambda: [replace(view, tags=dict(tags), assigned_tags=dict(tags)) for view in views()]
    )
    return tags


def shown_tags(html):
    """The hidden value that the forms for tags submit."""
    (value,) = set(re.findall(r'name="shown" value="([^"]*)"', html))
    return unescape(value)


@pytest.mark.parametrize(
    ("meanwhile", "sent", "error"),
    [
        ({"zone": "b"}, {"do": "tag", "tags": "zone=a disk=ssd"}, "Another user has set zone=b"),
        ({"zone": "a", "disk": "hdd"}, {"do": "tag", "tags": "disk=ssd"}, "Another user has set disk=hdd"),
        ({}, {"do": "tag", "tags": "zone=c"}, "Another user has removed the tag zone"),
        ({"zone": "b"}, {"do": "untag", "key": "zone"}, "Another user has set zone=b"),
    ],
)
def test_a_tag_that_another_admin_has_changed_is_overridden_only_on_the_second_try(
    admin, cluster, assigned, meanwhile, sent, error
):
    shown = shown_tags(page(admin, PATH))
    assigned.clear()
    assigned.update(meanwhile)
    response = admin.send(PATH, shown=shown, **sent)
    html = response.body.decode()
    assert (response.status, cluster.commands) == (409, [])
    assert f'id="about-tags" class="wrong">{error}' in html
    assert f'name="tags" value="{sent.get("tags", "")}"' in html
    assert (admin.send(PATH, shown=shown_tags(html), **sent).status, len(cluster.commands)) == (303, 1)


@pytest.mark.parametrize(("typed", "changes"), [("disk=ssd", {"disk": "ssd"}), ("zone=b", {"zone": "b"})])
def test_tags_that_leave_the_change_of_another_admin_intact_are_saved(admin, cluster, assigned, typed, changes):
    shown = shown_tags(page(admin, PATH))
    assigned["zone"] = "b"
    assert admin.send(PATH, do="tag", tags=typed, shown=shown).status == 303
    assert [command.changes for command, _ in cluster.commands] == [changes]


def test_a_live_update_renews_the_tags_that_the_form_submits(admin, assigned):
    part, _, rest = page(admin, PATH).partition('data-part="tags"')[2].partition("</div>")
    assert re.search(r'name="shown" value="[^"]*zone[^"]*" form="set-tags"', part)
    assert 'id="set-tags"' in rest


@pytest.mark.parametrize(
    ("typed", "error"),
    [
        ("role", "'role' has no value. Try: add a value, such as role=web"),
        ("=web", "A tag has no key. Try: write it as in role=web"),
        (f"role={'x' * 255}", "The tag 'role' is too long. Try: shorten it to at most 255 bytes"),
        (" ".join(f"k{at}=1" for at in range(101)), "101 are too many. Try: change at most 100 tags at once"),
    ],
    ids=["no value", "no key", "too long", "too many"],
)
def test_the_error_of_a_tag_uses_no_terms_of_the_api_or_the_command_line(admin, typed, error):
    html = admin.send(PATH, do="tag", tags=typed).body.decode()
    assert unescape(re.search(r'id="about-tags" class="wrong">([^<]*)', html)[1]) == error
    assert f'value="{typed}"' in html


@pytest.mark.parametrize(("until", "error"), [("2001-01-01T00:00", "This time is in the past"), ("soon", "not a time")])
def test_an_invalid_end_of_a_pause_stays_in_its_field(admin, cluster, until, error):
    response = admin.send(PATH, do="pause", until=until)
    html = response.body.decode()
    assert (response.status, cluster.commands) == (400, [])
    assert f'name="until" value="{until}"' in html
    assert error in re.search(r'id="about-until" class="wrong">([^<]*)', html)[1]


def test_a_pause_does_not_replace_one_that_another_user_has_begun(visit, admin, cluster):
    visit().sign_in("operator").send(PATH, do="pause", until="")
    before = dict(cluster.paused_parts)
    response = admin.send(PATH, do="pause", until="2030-02-01T00:00")
    assert (response.status, cluster.paused_parts) == (409, before)
    assert 'name="until" value="2030-02-01T00:00"' in response.body.decode()


def test_the_question_before_a_removal_names_the_jobs_that_cannot_run_without_the_machine(admin, cluster):
    def question():
        return words(admin.send(PATH, do="ask-remove").body.decode())

    cluster.add_job("anywhere", tags={"role": "web:1"})
    cluster.add_job("elsewhere", tags={"meshcron.host": "agent1"})
    cluster.add_job("disabled", tags={"meshcron.host": "agent2"}, disabled=True)
    assert "cannot run" not in question()
    cluster.add_job("needs-it", needs=("agent2",))
    cluster.add_job("pinned", tags={"meshcron.host": "agent2:1"})
    assert "These jobs cannot run without agent2: needs-it, pinned. " in question()
