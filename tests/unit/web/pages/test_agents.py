"""The page of the agents."""

from __future__ import annotations

from meshcron.domain.commands import RemoveMember
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.test_pages import page, words


def test_ring(admin: Browser, cluster: FakeCluster) -> None:
    """Three votes, all there: one agent may fail. With two there is nothing to spare."""
    cluster.names = {"node-1": "agent1", "node-2": "agent2", "node-3": "agent3"}
    said = words(page(admin, "/ui/agents"))
    assert "3 of 3 votes, 2 needed Any 1 of the 3 voters may fail. agent1 leads." in said
    del cluster.names["node-3"]
    assert "2 of 2 votes, 2 needed No other voter may fail." in words(page(admin, "/ui/agents"))


def test_missing_voters(admin: Browser, cluster: FakeCluster) -> None:
    """The others are gone: the page says who, and that nothing new starts."""
    cluster.failed = cluster.names.values()
    cluster.leader, cluster.not_ready = "", "no majority of the voters"
    said = words(page(admin, "/ui/agents"))
    assert "0 of 2 votes, 2 needed Nothing new starts. No majority of the voters." in said
    assert said.count("missing") == 4


def test_removing_an_agent(admin: Browser, visit: Visit, cluster: FakeCluster) -> None:
    """A machine is sold: it is removed after a question, and by an admin only."""
    answer = admin.send("/ui/agents", do="ask", name="agent2")
    assert "Remove agent2 for good?" in words(answer.body.decode())
    assert not cluster.commands
    assert admin.send("/ui/agents", do="remove", name="agent2").headers["Location"] == "/ui/agents"
    assert cluster.commands[0][0] == RemoveMember(name="agent2", actor="admin@127.0.0.1")
    editor = visit().sign_in("editor")
    assert 'method="post"' not in page(editor, "/ui/agents").partition("</main>")[0]
    assert editor.send("/ui/agents", form_on="/ui/login", do="remove", name="agent2").status == 403


def test_links_to_the_pages_of_others(admin: Browser) -> None:
    """The agent that shows the page dies: the next one is a click away."""
    html = page(admin, "/ui/agents")
    assert 'href="http://10.0.0.2:8080/ui/agents"' in html
    assert "http://10.0.0.1" not in html


def test_how_busy_each_is(admin: Browser) -> None:
    """One agent tells how its machine is doing. The other one has an older version: the page says nothing of it."""
    first, second = page(admin, "/ui/agents").partition("<tbody")[2].split("<tr>")[1:3]
    assert "0 of 8" in first
    assert "0.42 <small>/ 4</small>" in first
    assert '<td class="num">0</td>' in second
