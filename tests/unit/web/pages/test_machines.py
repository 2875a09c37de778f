"""The Machines page and the page of one machine."""

from __future__ import annotations

import re
from html import unescape

import pytest
from msgspec.structs import replace

from meshcron.domain.commands import RemoveMember, WakeMember
from meshcron.domain.constants import HOUR_US
from meshcron.domain.diagnosis import EtcdEndpoint, EtcdHealth
from meshcron.domain.model import Status
from meshcron.web.pages.machines import ring, summary
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.reading import EVIL, page, words


def members(kinds):
    """One machine for each letter: v is a voter, w a worker. A capital letter is offline."""
    model = FakeCluster().member_views()[0]
    return [
        replace(model, name=f"m{at}", voter=kind in "vV", leader=at == 0, status=4 if kind.isupper() else 1)
        for at, kind in enumerate(kinds)
    ]


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [
        ("vvvw", "Healthy: 4 of 4 machines online. The cluster survives the loss of one."),
        ("vvvvv", "Healthy: 5 of 5 machines online. The cluster survives the loss of two."),
        ("vvvW", "Degraded: 3 of 4 machines online. The cluster survives the loss of one more."),
        ("vvVw", "Degraded: 3 of 4 machines online. The cluster stops if m0 or m1 goes offline."),
        ("vw", "Healthy: 2 of 2 machines online. The cluster stops if m0 goes offline."),
        ("v", "Healthy: 1 of 1 machine online. The cluster stops if m0 goes offline."),
    ],
)
def test_headline_counts_all_machines(kinds, expected):
    found = summary(FakeCluster().agent_view(), members(kinds), None)
    assert f"{found['headline']} {found['outlook']}" == expected


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [
        ("vvvw", "The cluster survives the loss of two."),
        ("vv", "The cluster survives the loss of one."),
        ("vVVw", "The cluster stops if m0 goes offline."),
    ],
)
def test_on_etcd_the_machines_page_says_that_one_online_voter_is_enough(kinds, expected):
    agent = replace(FakeCluster().agent_view(), ledger="etcd")
    found = summary(agent, [replace(one, can_vote=one.voter) for one in members(kinds)], None)
    assert (found["outlook"], "majority" in found["explanation"]) == (expected, False)


def test_the_machines_page_shows_the_health_of_etcd_members(admin, cluster):
    """An error text from etcd is escaped."""
    healthy = EtcdEndpoint(address="a:1", version="3.4.23", size_bytes=3 * 2**29, quota_bytes=2**31)
    cluster.etcd = EtcdHealth(url="etcd://a:1,b:1/x", endpoints=(healthy, EtcdEndpoint(address="b:1", problem=EVIL)))
    html = page(admin, "/ui/machines")
    assert "a:1 healthy 75% of 2 GiB 3.4.23 b:1 unavailable" in words(html)
    assert ("etcd must compact" in html, EVIL in html) == (True, False)


@pytest.mark.parametrize("kinds", ["v", "vvVwW", "vvv" + "w" * 200])
def test_the_ring_chart_has_an_arc_for_every_machine(kinds):
    classes = re.findall(r'<path class="([\w ]+)"', ring(members(kinds)))
    names = {"v": "voter", "V": "voter offline", "w": "other", "W": "other offline"}
    assert classes == [names[kind] for kind in kinds]


@pytest.mark.parametrize(("can_vote", "role"), [(True, "standby"), (False, "worker")])
def test_the_machines_page_distinguishes_a_standby_from_a_worker(admin, cluster, monkeypatch, can_vote, role):
    """Neither a standby nor a worker votes at present. But a standby is trusted like a voter, and a worker is not, so
    the page must not call both workers."""
    leader, second = cluster.member_views()
    monkeypatch.setattr(cluster, "member_views", lambda: [leader, replace(second, voter=False, can_vote=can_vote)])
    for path in ("/ui/machines", "/ui/machines/agent2"):
        assert set(re.findall("standby|worker", words(page(admin, path)))) == {role}
    assert [one["role"] for one in admin.get("/v1/members").json] == ["leader", role]


def test_the_cluster_is_shown_as_unavailable_without_a_majority(admin, cluster):
    cluster.failed = {"agent2"}
    cluster.leader, cluster.not_ready = "", "no majority of the voters"
    html = page(admin, "/ui/machines")
    assert "Unavailable: 1 of 2 machines online. No new runs start. No majority of the voters." in words(html)
    assert "agent2 10.0.0.2 offline voter" in words(html)
    assert "Add a machine" not in html


def test_the_former_url_of_the_machines_page_still_works(admin):
    assert "2 of 2 machines online" in page(admin, "/ui/agents")


def test_the_machines_page_shows_the_load_of_each_machine_that_reports_it(admin):
    """One machine reports its load, and the page shows it. The other has sent no heartbeat yet, and is listed
    without a load."""
    text = words(page(admin, "/ui/machines"))
    assert "agent1 10.0.0.1 online leader role= web 0 / 8 0.42 / 4 0 ms" in text
    assert "agent2 10.0.0.2 online voter role= web 0 0 ms" in text


def test_an_invitation_is_listed_without_its_code_and_can_be_revoked(visit, cluster):
    admin = visit(gate_key=lambda: b"g" * 32).sign_in("admin")
    shown = page(admin, admin.send("/ui/machines", do="invite").headers["Location"])
    command, code = re.findall(r'<pre class="type">(.*?)</pre>', shown)
    assert (command, code[:4]) == ("meshcron install --invite -", "mi1-")
    (invitation,) = admin.get("/v1/invitations").json
    assert (invitation["state"], invitation["uses"], invitation["created_by"]) == ("open", 1, "admin@127.0.0.1")
    html = page(admin, "/ui/machines")
    assert (f"{invitation['id']} 0 of 1 in 1 h" in words(html), code in html) == (True, False)
    assert invitation["id"] not in page(visit().sign_in("editor"), "/ui/machines")
    assert admin.send("/ui/machines", do="revoke", id=invitation["id"]).status == 303
    assert admin.get("/v1/invitations").json == []


def test_a_machine_shows_its_jobs_runs_and_tags(admin, cluster):
    cluster.step_us = HOUR_US
    cluster.add_job("everywhere")
    cluster.add_job("pinned", tags={"meshcron.host": "agent2"})
    cluster.add_job("other", tags={"role": "db"})
    cluster.add_execution("everywhere", run_id="r1")
    cluster.add_execution("everywhere", Status.FAILED, run_id="r1", agent="agent2", node_id="node-2", exit_code=11)
    cluster.wall_us += HOUR_US
    first, second = (words(page(admin, f"/ui/machines/{name}")) for name in ("agent1", "agent2"))
    # The last run on agent1 has succeeded. Only the status of the whole job shows the failure on agent2.
    assert ("everywhere OK" in first, first.count("failed"), "pinned" in first) == (True, 1, False)
    assert "OK 58 min ago failed" in first
    assert ("everywhere failed exit 11" in second, "pinned" in second, "other" in second) == (True, True, False)
    assert "Tags role= web configuration meshcron.os= linux built-in" in second
    assert 'href="http://10.0.0.2:8080/ui/"' in page(admin, "/ui/machines/agent2")
    assert admin.get("/ui/machines/gone").status == 404


def test_a_machine_can_be_paused_and_resumed_on_its_page(visit, cluster):
    """The button creates the same pause as `meshcron pause --agent`."""
    operator, path = visit().sign_in("operator"), "/ui/machines/agent2"
    assert operator.send(path, do="pause", until="").headers["Location"] == path
    expected = [{"tag": "meshcron.host=agent2", "until": None, "by": "operator"}]
    assert operator.get("/v1/pause").json["tags"] == expected
    assert "This machine is paused by operator." in words(page(operator, path))
    assert words(page(operator, "/ui/machines")).count("paused") == 1
    assert "paused" not in words(page(operator, "/ui/machines/agent1"))
    operator.send(path, do="resume")
    assert cluster.paused_parts == {}
    assert operator.send(path, do="pause", until="2001-01-01T00:00").status == 400
    operator.send(path, do="pause", until="2030-02-01T00:00")
    assert cluster.paused_parts["meshcron.host=agent2"].until_wall_us > NOW_US


def test_removing_a_machine_needs_confirmation(admin, cluster):
    assert "Remove agent2?" in words(admin.send("/ui/machines/agent2", do="ask-remove").body.decode())
    assert not cluster.commands
    assert admin.send("/ui/machines/agent2", do="remove").headers["Location"] == "/ui/machines"
    assert cluster.commands[0][0] == RemoveMember(name="agent2", actor="admin@127.0.0.1")


def test_only_an_offline_machine_has_a_wake_button(admin, cluster):
    assert 'value="wake"' not in page(admin, "/ui/machines/agent2")
    cluster.failed = {"agent2"}
    assert 'value="wake"' in page(admin, "/ui/machines/agent2")
    after = admin.send("/ui/machines/agent2", do="wake").headers["Location"]
    assert [command for command, _ in cluster.commands] == [WakeMember("agent2", "admin@127.0.0.1")]
    assert "were asked to send a Wake-on-LAN packet" in words(page(admin, after))


def test_the_name_of_a_machine_is_escaped(admin, cluster):
    cluster.names["node-2"] = EVIL
    html = page(admin, "/ui/machines")
    path = re.search(r'href="(/ui/machines/%3C[^"]*)"', html)[1]
    for shown in (html, page(admin, path), admin.send(path, do="ask-remove").body.decode()):
        assert ("&lt;script&gt;" in shown, "<script>" in shown) == (True, False)


@pytest.mark.parametrize(("facts", "state"), [({}, "Degraded"), ({"meshcron.sometimes_offline": "true"}, "Healthy")])
def test_a_sleeping_machine_does_not_degrade_the_cluster(admin, cluster, monkeypatch, facts, state):
    leader, second = cluster.member_views()
    monkeypatch.setattr(cluster, "member_views", lambda: [leader, replace(second, voter=False, status=4, facts=facts)])
    assert f"{state}: 1 of 2 machines online" in page(admin, "/ui/machines")


@pytest.mark.parametrize("path", ["/ui/machines", "/ui/machines/agent2"])
def test_a_clock_that_is_months_behind_is_shown_in_days(admin, cluster, monkeypatch, path):
    leader, second = cluster.member_views()
    monkeypatch.setattr(cluster, "member_views", lambda: [leader, replace(second, clock_skew_ms=-21_213_824_515)])
    assert "-246 days" in page(admin, path)


def test_a_wrong_clock_does_not_change_the_uptime(cluster):
    member = cluster.member_views()[0]
    fast = replace(member, clock_skew_ms=300_000, condition=replace(member.condition, started_wall_us=301_000_000))
    assert fast.uptime_us(61_000_000) == 60_000_000


@pytest.mark.parametrize(
    ("typed", "error"),
    [
        ("web", "Try: add a value, such as web=web"),
        (" ", "Enter at least one tag"),
        ("a=1,a=2", "is given twice"),
        ("a='1", "quote or backslash"),
        ("meshcron.os=x", "reserved for built-in tags"),
        ("role=web:2", "cannot be selected by a job"),
    ],
)
def test_invalid_tags_are_explained_and_stay_in_the_form(admin, cluster, typed, error):
    response = admin.send("/ui/machines/agent1", do="tag", tags=typed)
    html = unescape(response.body.decode())
    assert (response.status, cluster.commands) == (400, [])
    assert error in html
    assert f'value="{typed}"' in html


def test_only_an_admin_changes_tags(visit, cluster):
    editor = visit().sign_in("editor")
    assert "Set tags" not in page(editor, "/ui/machines/agent1")
    for action in ("tag", "untag"):
        assert editor.send("/ui/machines/agent1", do=action, tags="a=1", key="a").status == 403
    assert cluster.commands == []


def test_pages_show_the_machine_name_instead_of_the_host_tag(admin, cluster):
    cluster.add_job("pinned", tags={"meshcron.host": "agent2"})
    admin.send("/ui/machines/agent2", do="pause", until="")
    for path, expected in {"/ui/": "agent2 is paused", "/ui/jobs": "on agent2", "/ui/jobs/pinned": "agent2"}.items():
        shown = words(page(admin, path))
        assert (expected in shown, "meshcron.host" in shown) == (True, False), shown
    assert '<option value="meshcron.host=agent2" selected>' in page(admin, "/ui/jobs?tag=meshcron.host=agent2")
    admin.send("/ui/", do="pause", until="")
    assert "All schedules are paused" in words(page(admin, "/ui/machines/agent2"))
