"""The page of who changed what."""

from __future__ import annotations

from meshcron.domain.audit import Note, Record
from meshcron.web.pages.audit import COUNT


def test_older_changes_are_one_link_away(admin, cluster):
    """There is one more than a page holds. A user's name is a mail address."""
    for index in range(1, COUNT + 2):
        note = Note("ops@example.org@::1 via db1", cluster.wall_us, "token.delete", f"t{index}")
        cluster.audited.append(Record(index, note))
    assert b'href="/ui/audit?before=2"' in admin.get("/ui/audit").body
    last = admin.get("/ui/audit?before=2&who=ops@example.org").body.decode()
    assert last.count("removed the token") == last.count("<b>t1</b>") == last.count("from ::1 via db1") == 1
    assert "Older changes" not in last


def test_only_an_admin_reads_it(visit):
    """It holds the environments of jobs that are gone."""
    editor = visit().sign_in("editor")
    assert [editor.get(path).status for path in ("/ui/audit", "/v1/audit")] == [403, 403]
