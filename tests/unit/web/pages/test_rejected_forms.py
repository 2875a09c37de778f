"""The forms of Settings, secrets and calendars keep their input, explain an error, and undo no other change."""

from __future__ import annotations

import pytest

from meshcron.domain.notices import NotifyRule
from meshcron.errors import OutcomeUnknown
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.forms import errors, submit, values
from tests.unit.web.reading import words

PATH, SECRET = "/ui/settings", "/ui/secrets/KEY"
RECEIVER = {"do": "tell", "receiver": "ops", "to": "https://a.lan/"}
TOKEN = {"do": "make", "name": "ci", "role": "viewer"}
AGAIN = " Enter the headers again."


@pytest.fixture
def admin(admin: Browser) -> Browser:
    """An admin who has added a receiver, a secret and a calendar."""
    admin.send(PATH, do="tell", receiver="old", to="old@example.org")
    admin.send(PATH, do="set-secret", secret="KEY", value="hunter2")
    admin.send("/ui/calendars", name="old", text="2099-01-01")
    return admin


@pytest.mark.parametrize(
    ("typed", "field", "error"),
    [
        (
            RECEIVER | {"receiver": "old"},
            "receiver",
            "A receiver with this name already exists. Choose another name, or edit it.",
        ),
        (RECEIVER | {"receiver": "none"}, "receiver", "The name none is reserved. Choose another name."),
        (RECEIVER | {"to": ""}, "to", 'Enter a mail address or a URL, or select the kind "Mail to each job\'s owner".'),
        (
            RECEIVER | {"to": "root", "server": "me:pw@mail"},
            "server",
            "Enter the password under Password or key. Here, every user could read it.",
        ),
        (
            RECEIVER | {"headers": "A B: c"},
            "headers",
            "Use only letters, digits and hyphens in the name of a header." + AGAIN,
        ),
        (
            RECEIVER | {"headers": "A: é"},
            "headers",
            "Use at most 4096 ASCII characters in the value of a header." + AGAIN,
        ),
        (
            RECEIVER | {"headers": "\n".join(f"A{at}: b" for at in range(21))},
            "headers",
            "A receiver has at most 20 headers." + AGAIN,
        ),
        (TOKEN | {"role": "job"}, "jobs", "Enter the jobs that this token may run, or select another role."),
        (TOKEN | {"jobs": "a"}, "role", "Select the role job, or leave Jobs empty."),
        (
            {"do": "set-secret", "secret": "KEY", "value": "another"},
            "secret",
            "A secret with this name already exists. Choose another name, or replace its value.",
        ),
    ],
)
def test_an_error_is_beside_its_field_in_the_words_of_the_page(
    admin: Browser, cluster: FakeCluster, typed: dict[str, str], field: str, error: str
) -> None:
    before = dict(cluster.resources)
    assert (errors(admin.send(PATH, **typed)), cluster.resources) == ({field: error}, before)


@pytest.mark.parametrize("is_unknown", [False, True])
@pytest.mark.parametrize(
    ("path", "draft", "action", "typed"),
    [
        (PATH, "receiver", "tell", {"receiver": "ops", "to": "me@example.org", "server": "mail.lan"}),
        (f"{PATH}?edit=old", "", "change", {"digest": "06:30", "on-late": "true"}),
        (PATH, "token", "make", {"name": "ci", "role": "editor"}),
        (PATH, "secret", "set-secret", {"secret": "NEW"}),
        ("/ui/calendars", "calendar", "set", {"name": "new", "text": "2099-05-01"}),
        ("/ui/calendars/old", "", "", {"text": "2099-05-01"}),
    ],
)
def test_a_form_keeps_its_input_while_the_cluster_has_no_leader(
    admin: Browser, cluster: FakeCluster, path: str, draft: str, action: str, typed: dict[str, str], is_unknown: bool
) -> None:
    shown = admin.get(path)
    cluster.no_leader()
    cluster.fails = OutcomeUnknown("the leader changed") if is_unknown else cluster.fails
    response = submit(admin, path, shown, draft, do=action, value="hunter3", **typed)
    assert (response.status, values(response, draft)) == (503, values(shown, draft) | typed)
    assert ("It may have been saved" if is_unknown else "Nothing was saved") in words(response.body.decode())


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_secret_that_another_user_has_changed_is_replaced_only_by_a_second_save(
    admin: Browser, cluster: FakeCluster, is_deleted: bool
) -> None:
    old = admin.get(SECRET)
    assert submit(admin, SECRET, old, value="theirs").status == 303
    if is_deleted:
        del cluster.resources["secret", "KEY"]
    theirs = dict(cluster.resources)
    too_short = submit(admin, SECRET, old, value="a")
    refused = submit(admin, SECRET, too_short, value="hunter3")
    assert (list(errors(too_short)), refused.status, cluster.resources) == (["value"], 412, theirs)
    assert (b"Another user has just" in refused.body, b"hunter3" in refused.body) == (True, False)
    assert submit(admin, SECRET, refused, value="hunter3").status == 303
    assert cluster.resources != theirs


def test_a_receiver_in_use_is_refused_before_the_question(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("backup", notify=NotifyRule(to=("old",)))
    text = words(admin.send(PATH, do="ask-forget", receiver="old").body.decode())
    assert "The receiver old is in use by backup. Try: remove it from these jobs first" in text


def test_a_rejected_test_address_stays_in_its_field(admin: Browser) -> None:
    admin.send(PATH, do="tell", receiver="owner", kind="mail")
    response = admin.send("/ui/receivers/owner", to="a@b c")
    assert (list(errors(response)), values(response)["to"]) == (["to"], "a@b c")
