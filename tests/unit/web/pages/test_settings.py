"""The Settings page."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.formats.protocol import PROTOCOL
from meshcron.service.admin.credentials import token_hash
from meshcron.service.admin.secrets import secret_of
from meshcron.vault import Vault
from tests.unit.api.api_fake import NODE_ID, NOW_US, SECRETS, FakeCluster
from tests.unit.web.conftest import SETTINGS, Browser, Visit
from tests.unit.web.forms import submit
from tests.unit.web.reading import page, words

PATH = "/ui/settings"


def test_a_new_token_shows_its_secret_only_once(admin: Browser, cluster: FakeCluster) -> None:
    """The secret appears in the response that creates the token. When the settings page is loaded again, it lists the
    token without its secret."""
    html = admin.send(PATH, do="make", name="ansible", role="editor", expires_in="7d").body.decode()
    secret = re.search(r"mc_[\w-]{43}", html)
    assert secret
    token = cluster.token_by_hash(token_hash(secret[0]))
    assert token
    assert (token.name, token.role, token.expires_wall_us) == ("ansible", "editor", NOW_US + 7 * 86_400 * SECOND_US)
    assert "ansible editor now in 7 days" in words(page(admin, PATH))
    assert secret[0] not in page(admin, PATH)


@pytest.mark.parametrize(
    ("name", "error"),
    [("admin", "There is a token named &#x27;admin&#x27;. Try: choose another name"), ("", "Enter a name.")],
)
def test_a_duplicate_or_empty_token_name_is_rejected(
    admin: Browser, cluster: FakeCluster, name: str, error: str
) -> None:
    """The form shows the error, and keeps the selected role."""
    response = admin.send(PATH, do="make", name=name, role="editor", expires_in="")
    assert response.status == (409 if name else 400)
    assert error in words(response.body.decode())
    assert '<option value="editor" selected="">' in response.body.decode()
    assert len(cluster.token_rows) == len(SECRETS)


def test_revoking_a_token_needs_confirmation(admin: Browser, cluster: FakeCluster) -> None:
    """The confirmation page warns an admin who is about to revoke the token of the current session."""
    assert "Revoke the token viewer? Requests with this token are rejected immediately." in words(
        admin.send(PATH, do="ask", id="id-viewer").body.decode()
    )
    assert "You signed in with this token" in words(admin.send(PATH, do="ask", id="id-admin").body.decode())
    assert "id-viewer" in cluster.token_rows
    assert admin.send(PATH, do="revoke", id="id-viewer").headers["Location"] == PATH
    assert "id-viewer" not in cluster.token_rows
    assert admin.send(PATH, do="ask", id="id-viewer").status == 404


def test_the_confirmation_of_a_revocation_names_an_offline_replica(admin: Browser, cluster: FakeCluster) -> None:
    cluster.names["node-db2"], cluster.failed = "db2", ("db2",)
    text = words(admin.send(PATH, do="ask", id="id-admin").body.decode())
    assert "will need another one. The cluster cannot reach db2. A machine that runs, but is cut off, accepts" in text


def test_the_local_token_of_an_agent_has_no_revoke_button(admin: Browser, cluster: FakeCluster) -> None:
    """Revoking the local token would lock out the command line on that machine."""
    cluster.add_token("of-agent1", "x", "admin", node_id=NODE_ID)
    html = page(admin, PATH)
    assert "The command line on agent1 uses the local token" in words(html)
    assert "id-of-agent1" not in html


def test_settings_shows_retention_limits_and_versions(visit: Visit) -> None:
    """Each output limit is shown with the configuration key that changes it."""
    browser = visit(
        output_max_bytes=10 * 2**20, output_total_max_bytes=3 * 2**29, output_orphan_age_us=7 * 86400 * SECOND_US
    )
    shown = words(page(browser.sign_in("admin"), PATH))
    assert "100 records, 30 days" in shown
    assert "10 MiB on each machine output_max" in shown
    assert "1.5 GiB, oldest deleted first output_total_max" in shown
    assert "7 days output_orphan_age" in shown
    assert "agent1 0.1.0 agent2 0.1.0" in shown


def test_an_unknown_agent_version_is_not_reported_as_a_mismatch(admin: Browser, cluster: FakeCluster) -> None:
    """One agent has never reported its version. The settings page shows that version as unknown, and says that the
    other machines run the same version."""
    cluster.versions = {"agent2": ""}
    shown = words(page(admin, PATH))
    assert "All machines that have reported run the same version." in shown
    assert "agent2 unknown" in shown
    # Another version makes new features unavailable only if its protocol is older.
    cluster.versions = {"agent2": "0.2.0"}
    shown = words(page(admin, PATH))
    assert ("support the same protocol" in shown, "unavailable" in shown) == (True, False)
    cluster.versions, cluster.protocols = {}, {"agent1": PROTOCOL + 1}
    assert "new features are unavailable" in words(page(admin, PATH))


def test_an_editor_gets_only_the_secrets_and_an_operator_nothing(visit: Visit, cluster: FakeCluster) -> None:
    editor, operator = visit().sign_in("editor"), visit().sign_in("operator")
    assert (PATH in page(operator, "/ui/"), operator.get(PATH).status) == (False, 403)
    assert editor.send(PATH, do="set-secret", secret="KEY", value="hunter2").status == 303
    assert re.findall("<h2>(.*?)</h2>", page(editor, PATH)) == ["Secrets"]
    assert [browser.get("/ui/secrets/KEY").status for browser in (editor, operator)] == [200, 403]
    assert editor.get(f"{PATH}?edit=ops").status == 403
    actions = ("make", "ask", "revoke", "tell", "change", "ask-forget", "forget")
    assert {editor.send(PATH, do=action, id="id-admin").status for action in actions} == {403}
    assert submit(editor, PATH, editor.send(PATH, do="ask-delete-secret", secret="KEY")).status == 303
    assert ("secret", "KEY") not in cluster.resources


@pytest.mark.parametrize(
    ("typed", "stored"), [("hunter2 é", "hunter2 é"), ("hunter2\r\n", "hunter2"), ("hunter2\r\nb\r\n", "hunter2\nb\n")]
)
def test_a_secret_is_stored_encrypted_with_normalized_line_endings(admin, cluster, typed, stored):
    """A browser sends CRLF, which would break a private key."""
    assert admin.send(PATH, do="set-secret", secret="KEY", value=typed).status == 303
    secret = secret_of(cluster.resources["secret", "KEY"])
    data_key = cluster.resources["secret", secret.data_key]
    assert Vault(SETTINGS.secrets_key).open("KEY", secret.sealed, data_key.name, data_key.body) == stored
    html = page(admin, PATH)
    assert ("KEY now Replace Delete" in words(html), "hunter2" in html, secret.data_key in html) == (True, False, False)


@pytest.mark.parametrize(
    ("name", "value", "field"),
    [
        ("<b>", "hunter2", "secret"),
        ("MESHCRON_X", "hunter2", "secret"),
        ("A", "h2", "value"),
        ("A", "h2" * 9999, "value"),
    ],
    ids=["markup", "reserved", "short", "long"],
)
def test_the_form_does_not_show_the_value_of_a_secret_that_it_has_rejected(admin, cluster, name, value, field):
    response = admin.send(PATH, do="set-secret", secret=name, value=value)
    html = response.body.decode()
    assert (response.status, cluster.commands) == (413 if len(value) > 9999 else 400, [])
    assert re.findall(r'id="about-(\w+)" class="wrong"', html) == [field]
    assert re.search(r'name="value"[^>]*>\n</textarea>', html)
    assert 'value="<' not in html


def test_a_secret_is_deleted_after_confirmation(admin, cluster):
    admin.send(PATH, do="set-secret", secret="KEY", value="hunter2")
    question = admin.send(PATH, do="ask-delete-secret", secret="KEY")
    assert "Delete the secret KEY?" in question.body.decode()
    assert submit(admin, PATH, question).status == 303
    assert ("secret", "KEY") not in cluster.resources


@pytest.mark.parametrize(
    ("days", "text", "tone"),
    [
        (0, "No backup is recorded.", "warn"),
        (2, "Last backup: 2 days ago", "ok"),
        (8, "Last backup: 8 days ago", "warn"),
    ],
)
def test_settings_warns_if_the_last_backup_is_old_or_missing(admin, cluster, monkeypatch, days, text, tone):
    view = replace(cluster.agent_view(), last_backup_wall_us=days and NOW_US - days * DAY_US)
    monkeypatch.setattr(cluster, "agent_view", lambda: view)
    html = page(admin, PATH)
    assert text in words(html)
    assert re.search(r'class="mark (\w+)"', html.partition('data-part="backup"')[2])[1] == tone


@pytest.mark.parametrize("name", ["db-pass", "1KEY"])
def test_the_rule_for_the_name_of_a_secret_is_explained(admin, name):
    html = admin.send(PATH, do="set-secret", secret=name, value="long enough").body.decode()
    assert "Use only letters, digits and _, and no digit first" in html


def test_a_secret_with_an_empty_line_is_saved_with_a_warning(admin, cluster):
    html = admin.send(PATH, do="set-secret", secret="KEY", value="hunter2\r\n\r\n").body.decode()
    assert ("ends with an empty line" in html, "hunter2" in html) == (True, False)
    assert ("secret", "KEY") in cluster.resources


@pytest.mark.parametrize(("role", "has_settings"), [("viewer", False), ("editor", True)])
def test_every_role_has_a_link_to_the_api_reference_and_an_editor_one_to_settings(
    visit: Visit, role: str, has_settings: bool
) -> None:
    html = page(visit().sign_in(role), "/ui/jobs")
    assert ('href="/docs"' in html, f'href="{PATH}"' in html) == (True, has_settings)
