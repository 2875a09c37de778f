"""Overview, Jobs, Job and Run, as a browser gets them."""

from __future__ import annotations

import re
from urllib.parse import quote

import pytest

from meshcron.domain.commands import DeleteJob, PutJob, RunJob, StopRun
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.errors import NoLeader
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.reading import EVIL, fail, page, words


def test_empty_cluster(admin: Browser) -> None:
    """The first minute: the page says what is there, and what to type."""
    said = words(page(admin, "/ui/"))
    assert "2 of 2 machines online No jobs yet. Create a job , import a crontab , or run this" in said
    assert "No jobs yet." in words(page(admin, "/ui/jobs"))


def test_overview_says_who_needs_somebody_and_why(admin: Browser, cluster: FakeCluster) -> None:
    """At three in the morning: the failed job, its reason, and a button, without a click."""
    run_id = fail(cluster, "backup")
    cluster.add_job("fine")
    html = page(admin, "/ui/")
    assert "<title>(1) Overview · meshcron</title>" in html
    assert "1 failing 2 of 2 machines online A job needs attention. 2 jobs" in words(html)
    assert "no space left copying exit 1 · Last success on agent1: never." in words(html)
    assert f'href="/ui/runs/{run_id}?of=' in html
    assert "Run again" in html


def test_acknowledge_a_failure(admin: Browser, cluster: FakeCluster) -> None:
    """One click, and it is ochre for everybody, with the name of who said so."""
    run_id = fail(cluster, "backup")
    assert ">Acknowledge<" in page(admin, "/ui/")
    answer = admin.send("/ui/jobs/backup", form_on="/ui/", do="wait", run_id=run_id)
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/")
    assert "Nothing needs attention." in words(page(admin, "/ui/"))
    assert "Acknowledged by admin@127.0.0.1" in words(page(admin, "/ui/jobs/backup"))
    assert 'class="status warn"' in page(admin, "/ui/jobs")
    assert "backup" not in words(page(admin, "/ui/jobs?status=failed"))
    assert "backup" in words(page(admin, "/ui/jobs?status=acknowledged"))
    fail(cluster, "backup")
    assert "A job needs attention." in words(page(admin, "/ui/"))


def test_switched_off_job_needs_nobody(admin: Browser, cluster: FakeCluster) -> None:
    """Somebody switched a failing job off: it is red no longer."""
    fail(cluster, "backup")
    admin.send("/ui/jobs/backup", do="disable")
    assert "Nothing needs attention." in words(page(admin, "/ui/"))


def test_overview_without_a_leader(admin: Browser, cluster: FakeCluster) -> None:
    """No agent leads: the headline says so, with the reason, and buttons that could do nothing are gone."""
    fail(cluster, "a")
    cluster.leader, cluster.not_ready = "", "no majority of the voters: no contact with db1 for 9 s"
    assert "No new runs can start. No majority of the voters: no contact with db1 for 9 s." in words(
        page(admin, "/ui/")
    )
    for path in ("/ui/", "/ui/jobs", "/ui/jobs/a", "/ui/agents"):
        assert "<button name=" not in page(admin, path)


@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs", "/ui/jobs/evil", "/ui/runs/{run}", f"/ui/jobs?q={quote(EVIL)}"])
def test_whatever_a_job_says_is_text(admin: Browser, cluster: FakeCluster, path: str) -> None:
    """Names, commands, outputs and reasons hold HTML: it is shown, not run."""
    cluster.add_job(
        "evil", displayname=EVIL, command=EVIL, owner=EVIL, env={"A": EVIL}, tags={EVIL: EVIL}, run_as_user=EVIL
    )
    run = cluster.add_execution(
        "evil", Status.FAILED, output_tail=EVIL, output_bytes=len(EVIL), agent=EVIL, reason=EVIL
    )
    cluster.outputs[run.id] = EVIL.encode()
    cluster.note_end("evil", "failed", run.finished_wall_us)
    html = page(admin, path.format(run=run.run_id))
    assert "&lt;script&gt;alert" in html
    assert "<script>" not in html


def test_jobs_are_found(admin: Browser, cluster: FakeCluster) -> None:
    """By state, by a word of the command, by where they run; a link leads out where nothing matches."""
    fail(cluster, "backup")
    cluster.add_job("report", command="pg_dump crm", tags={"role": "db:1"})
    cluster.add_job("off", disabled=True)

    def found(query: str) -> list[str]:
        return re.findall(r'<td class="name"><a href="/ui/jobs/([^"]*)"', page(admin, f"/ui/jobs?{query}"))

    assert found("") == ["backup", "report", "off"]
    assert found("sort=name") == ["backup", "off", "report"]
    assert (found("status=failed"), found("status=disabled")) == (["backup"], ["off"])
    assert (found("q=DUMP+crm"), found("tag=role%3Ddb"), found("q=nothing")) == (["report"], ["report"], [])
    assert "Show all 3" in page(admin, "/ui/jobs?q=nothing")


def test_many_jobs_have_pages(admin: Browser, cluster: FakeCluster) -> None:
    """Of 250 jobs a page shows 100."""
    for number in range(250):
        cluster.add_job(f"job-{number:03}")
    html = page(admin, "/ui/jobs?from=200")
    assert "201 to 250 of 250." in words(html)
    assert html.count('<td class="name">') == 50
    assert "Show 60 of 250 jobs" in words(page(admin, "/ui/"))
    assert "190 more" in words(page(admin, "/ui/?rows=all"))


def test_buttons_of_a_job(admin: Browser, cluster: FakeCluster) -> None:
    """Run it, and see the run; switch it off, and on again."""
    cluster.add_job("a")
    answer = admin.send("/ui/jobs/a", do="run")
    assert answer.status == 303
    assert answer.headers["Location"].startswith("/ui/runs/")
    assert "Run again" in page(admin, answer.headers["Location"])
    assert admin.send("/ui/jobs/a", do="disable").headers["Location"] == "/ui/jobs/a"
    assert "This job is disabled" in words(page(admin, "/ui/jobs/a"))
    admin.send("/ui/jobs/a", do="enable")
    assert "This job is disabled" not in words(page(admin, "/ui/jobs/a"))
    assert [type(command) for command, _ in cluster.commands] == [RunJob, PutJob, PutJob]
    assert cluster.commands[0][0].actor == "admin@127.0.0.1"


def test_run_on_one_agent(visit: Visit, cluster: FakeCluster) -> None:
    """The menu beside the button offers the agents on which the person may run the job."""
    cluster.add_job("web", tags={"role": "web"})
    cluster.add_job("db", tags={"role": "db"})
    operator = visit().sign_in("operator")
    assert "<option>agent2</option>" in page(operator, "/ui/jobs/web")
    assert "<option>agent2</option>" not in page(operator, "/ui/jobs/db")
    assert operator.send("/ui/jobs/web", do="run", on="agent2").status == 303
    assert cluster.commands[0][0].on == ("agent2",)
    assert operator.send("/ui/jobs/db", do="run", on="agent2").status == 403
    assert len(cluster.commands) == 1


def test_job_that_waits_for_a_lock(admin: Browser, cluster: FakeCluster) -> None:
    """Its page says which lock it has, who holds it, and that a run waits. So does the page of that run."""
    uid = cluster.add_job("report", lock="db").uid
    assert "Lock db, free" in words(page(admin, "/ui/jobs/report"))
    cluster.lock_holders["db"] = "backup on db1"
    cluster.waits[uid] = {"r0": "lock db is held by backup on db1"}
    shown = words(page(admin, "/ui/jobs/report"))
    assert "Lock db, held by backup on db1" in shown
    assert "A run is waiting: lock db is held by backup on db1." in shown
    cluster.add_waiting("report", "r0")
    assert "This run is waiting: lock db is held by backup on db1." in words(page(admin, "/ui/runs/r0?job=report"))


def test_buttons_of_many_jobs(admin: Browser, cluster: FakeCluster) -> None:
    """Two jobs are ticked, and switched off; one of them is gone meanwhile, and the page says which."""
    for name in ("a", "b", "c"):
        cluster.add_job(name)
    key = re.search(r'name="form_key" value="(\w+)"', page(admin, "/ui/jobs"))
    assert key
    picked = {"form_key": key[1], "do": "disable"}
    assert admin.post("/ui/jobs?q=a", [("pick", "a"), ("pick", "c")], **picked).headers["Location"] == "/ui/jobs?q=a"
    assert [view.job.disabled for view in cluster.views.values()] == [True, False, True]
    answer = admin.post("/ui/jobs", [("pick", "gone"), ("pick", "b")], **picked)
    assert answer.status == 409
    assert "1 of 2 done. gone: " in words(answer.body.decode())
    assert cluster.views["b"].job.disabled
    assert (
        "Delete 2 jobs?"
        in admin.post("/ui/jobs", [("pick", "a"), ("pick", "b")], **picked | {"do": "ask"}).body.decode()
    )
    admin.post("/ui/jobs", [("pick", "a"), ("pick", "b")], **picked | {"do": "delete"})
    assert list(cluster.views) == ["c"]


def test_run_that_goes_on_is_killed(admin: Browser, cluster: FakeCluster) -> None:
    """A run takes too long: its page shows what it wrote so far, and ends it."""
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.RUNNING)
    cluster.outputs[run.id] = b"one\ntwo\n"
    html = page(admin, f"/ui/runs/{run.run_id}")
    assert f'data-follow="/v1/jobs/a/executions/{run.public_id}/output?follow=true&amp;offset=8"' in html
    assert html.count('<li id="L') == 2
    admin.send(f"/ui/runs/{run.run_id}", do="kill")
    assert isinstance(cluster.commands[-1][0], StopRun)
    assert "Killed " in words(page(admin, f"/ui/runs/{run.run_id}"))


def test_run_whose_end_is_not_on_the_disk_yet(admin: Browser, cluster: FakeCluster, monkeypatch) -> None:
    """The end is known in memory, and the disk still says "starts". Without JavaScript the page must renew itself."""
    monkeypatch.setattr("meshcron.web.pages.run.DISK_SECONDS", 0)
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.FAILED)
    assert 'http-equiv="refresh"' not in page(admin, f"/ui/runs/{run.run_id}")
    cluster.disk_lags = 1
    assert 'http-equiv="refresh"' in page(admin, f"/ui/runs/{run.run_id}")


def test_output_that_cannot_be_read(admin: Browser, cluster: FakeCluster) -> None:
    """The agent that runs it does not answer: the page says so, and shows the rest."""
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.RUNNING)
    cluster.unread = NoLeader("the machine of this run cannot serve its output at the moment")
    assert "the machine of this run cannot serve its output" in words(page(admin, f"/ui/runs/{run.run_id}"))


def test_long_output_shows_its_end(admin: Browser, cluster: FakeCluster) -> None:
    """A job wrote 2 MB: the page has the end, with the error, and a link to all of it."""
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.FAILED, output_bytes=2_000_000)
    cluster.outputs[run.id] = b"x" * 1_999_900 + b"\n" + b"y" * 92 + b"\nerror\n"
    html = page(admin, f"/ui/runs/{run.run_id}")
    assert "Only the end of the output is shown." in html
    assert html.count('<li id="L') == 2
    assert len(html) < 20_000


def test_viewer_sees_no_buttons(visit: Visit, cluster: FakeCluster) -> None:
    """A viewer is shown nothing that he may not do, and refused where he tries."""
    run_id = fail(cluster, "a")
    viewer = visit().sign_in("viewer")
    for path in ("/ui/", "/ui/jobs", "/ui/jobs/a", f"/ui/runs/{run_id}"):
        assert 'method="post"' not in page(viewer, path).partition("</main>")[0]
    for path in ("/ui/jobs", "/ui/jobs/a", f"/ui/runs/{run_id}"):
        assert viewer.send(path, form_on="/ui/login", do="run").status == 403
    operator = visit().sign_in("operator")
    assert "Delete" not in page(operator, "/ui/jobs")
    assert operator.send("/ui/jobs", do="delete", pick="a").status == 403
    assert not any(isinstance(command, DeleteJob) for command, _ in cluster.commands)


def test_unknown_job_and_run(admin: Browser) -> None:
    """A bookmark of something that is gone."""
    for path in ("/ui/jobs/gone", "/ui/runs/gone"):
        answer = admin.get(path)
        assert answer.status == 404
        assert "gone" in words(answer.body.decode())


def test_next_ticks_of_every(admin: Browser, cluster: FakeCluster) -> None:
    """The ticks of `@every` follow the job's own next one, not the time at which somebody looks."""
    cluster.add_job("a", schedule="@every 1s")
    cluster.words, cluster.is_even = "Every second", True
    assert cluster.views["a"].next_wall_us == NOW_US + 3600 * SECOND_US
    assert re.findall(r"<span>([^<]*)</span></li>", page(admin, "/ui/jobs/a")) == ["1 h"] * 5


def test_next_run_is_not_the_last_one(admin: Browser, cluster: FakeCluster) -> None:
    """A tick stands in the log three seconds ahead. Until then the pages tell of the run before."""
    run_id = fail(cluster, "a")
    cluster.wall_us = cluster.rows[-1].finished_wall_us + SECOND_US
    due_us = cluster.wall_us + SECOND_US
    cluster.add_execution("a", Status.ARMED, scheduled_wall_us=due_us, due_cluster_us=due_us, started_wall_us=0)
    html = page(admin, "/ui/")
    assert f'href="/ui/runs/{run_id}?of=' in html
    assert "no space left" in words(html)
    assert "failed 1 s ago" in words(page(admin, "/ui/jobs"))


def test_days_as_in_a_crontab(admin: Browser, cluster: FakeCluster) -> None:
    """The page of a job says when it runs, also where its days follow the rule of crontab(5)."""
    cluster.add_job("a", crontab_days=True)
    assert "every day, as in a crontab" in words(page(admin, "/ui/jobs/a"))


def test_a_job_that_no_agent_can_run(admin, cluster):
    """The Overview does not say that all is well. A job that is switched off does not count."""
    cluster.add_job("typo", tags={"role": "wbe"})
    cluster.add_job("off", tags={"role": "wbe"}, disabled=True)
    said = words(page(admin, "/ui/"))
    assert "1 cannot run 2 of 2 machines online There are warnings." in said
    assert "typo cannot run: no machine matches role=wbe" in said


def test_a_job_that_calls_a_url(admin, cluster):
    """Its request stands in the place of the command."""
    cluster.add_job("a", command="", executor="http", executor_config={"url": "https://example.org"})
    assert "Request GET https://example.org" in words(page(admin, "/ui/jobs/a"))


def test_run_that_waits_cannot_run_again(admin: Browser, cluster: FakeCluster) -> None:
    """The run has no execution yet. The page says so, and starts nothing."""
    cluster.add_job("report", lock="db")
    cluster.add_waiting("report", "r0")
    answer = admin.send("/ui/runs/r0", do="run")
    assert (answer.status, cluster.commands) == (409, [])
    assert "run has not started yet" in words(answer.body.decode())
