"""The Overview, Jobs, Job and Run pages."""

from __future__ import annotations

import re
from urllib.parse import quote

import pytest

from meshcron.domain.commands import DeleteJob, PutJob, RunJob, StopJob, StopRun
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.errors import NoLeader
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.reading import EVIL, fail, page, words


def test_an_empty_cluster_shows_how_to_create_the_first_job(admin: Browser) -> None:
    text = words(page(admin, "/ui/"))
    assert "2 of 2 machines online No jobs yet. Create a job , import a crontab , or run this" in text
    assert "No jobs yet." in words(page(admin, "/ui/jobs"))


def test_the_overview_shows_a_failed_job_with_its_output_and_a_run_button(admin: Browser, cluster: FakeCluster) -> None:
    run_id = fail(cluster, "backup")
    cluster.add_job("fine")
    html = page(admin, "/ui/")
    assert "<title>(1) Overview · meshcron</title>" in html
    assert "1 failing 2 of 2 machines online A job needs attention. 2 jobs" in words(html)
    assert "no space left copying exit 1 · Last success on agent1: never." in words(html)
    assert f'href="/ui/runs/{run_id}?of=' in html
    assert "Run again" in html


def test_acknowledging_a_failure_hides_it_from_the_overview_until_the_job_fails_again(
    admin: Browser, cluster: FakeCluster
) -> None:
    """A user acknowledges a failed run. The job list then shows a warning instead of a failure, and the job's page
    names that user."""
    run_id = fail(cluster, "backup")
    assert ">Acknowledge<" in page(admin, "/ui/")
    response = admin.send("/ui/jobs/backup", form_on="/ui/", do="wait", run_id=run_id)
    assert (response.status, response.headers["Location"].partition("?")[0]) == (303, "/ui/")
    assert "Acknowledged backup (" in page(admin, response.headers["Location"])
    assert "Nothing needs attention." in words(page(admin, "/ui/"))
    assert "Acknowledged by admin@127.0.0.1" in words(page(admin, "/ui/jobs/backup"))
    assert 'class="status warn"' in page(admin, "/ui/jobs")
    assert "backup" not in words(page(admin, "/ui/jobs?status=failed"))
    assert "backup" in words(page(admin, "/ui/jobs?status=acknowledged"))
    fail(cluster, "backup")
    assert "A job needs attention." in words(page(admin, "/ui/"))


def test_the_overview_does_not_warn_about_a_failing_job_that_is_disabled(admin: Browser, cluster: FakeCluster) -> None:
    fail(cluster, "backup")
    admin.send("/ui/jobs/backup", do="disable")
    assert "Nothing needs attention." in words(page(admin, "/ui/"))


def test_without_a_leader_pages_show_the_reason_and_no_action_buttons(admin: Browser, cluster: FakeCluster) -> None:
    fail(cluster, "a")
    cluster.leader, cluster.not_ready = "", "no majority of the voters: no contact with db1 for 9 s"
    assert "No new runs can start. No majority of the voters: no contact with db1 for 9 s." in words(
        page(admin, "/ui/")
    )
    for path in ("/ui/", "/ui/jobs", "/ui/jobs/a", "/ui/agents"):
        assert "<button name=" not in page(admin, path)


@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs", "/ui/jobs/evil", "/ui/runs/{run}", f"/ui/jobs?q={quote(EVIL)}"])
def test_html_in_job_fields_and_output_is_escaped(admin: Browser, cluster: FakeCluster, path: str) -> None:
    cluster.add_job(
        "evil", displayname=EVIL, command=EVIL, owner=EVIL, env={"A": EVIL}, tags={EVIL: EVIL}, run_as_user=EVIL
    )
    run = cluster.add_execution(
        "evil", Status.FAILED, output_tail=EVIL, output_bytes=len(EVIL), agent=EVIL, reason=EVIL
    )
    cluster.outputs[run.id] = EVIL.encode()
    html = page(admin, path.format(run=run.run_id))
    assert "&lt;script&gt;alert" in html
    assert "<script>" not in html


def test_jobs_can_be_filtered_by_status_text_and_tag(admin: Browser, cluster: FakeCluster) -> None:
    """If nothing matches, the page links to all jobs."""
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


def test_a_long_job_list_is_paginated(admin: Browser, cluster: FakeCluster) -> None:
    """The Jobs page shows 100 of 250 jobs at a time, and the Overview at most 60."""
    for number in range(250):
        cluster.add_job(f"job-{number:03}")
    html = page(admin, "/ui/jobs?from=200")
    assert "201 to 250 of 250." in words(html)
    assert html.count('<td class="name">') == 50
    assert "Show 60 of 250 jobs" in words(page(admin, "/ui/"))
    assert "190 more" in words(page(admin, "/ui/?rows=all"))


def test_the_job_page_runs_disables_and_enables_the_job(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    response = admin.send("/ui/jobs/a", do="run")
    assert response.status == 303
    assert response.headers["Location"].startswith("/ui/runs/")
    assert "Run again" in page(admin, response.headers["Location"])
    assert admin.send("/ui/jobs/a", do="disable").headers["Location"] == "/ui/jobs/a"
    assert "This job is disabled" in words(page(admin, "/ui/jobs/a"))
    admin.send("/ui/jobs/a", do="enable")
    assert "This job is disabled" not in words(page(admin, "/ui/jobs/a"))
    assert [type(command) for command, _ in cluster.commands] == [RunJob, PutJob, PutJob]
    assert cluster.commands[0][0].actor == "admin@127.0.0.1"


def test_an_operator_can_run_a_job_only_on_a_matching_machine(visit: Visit, cluster: FakeCluster) -> None:
    """The menu beside the Run button offers only the machines on which the user may run the job."""
    cluster.add_job("web", tags={"role": "web"})
    cluster.add_job("db", tags={"role": "db"})
    operator = visit().sign_in("operator")
    assert "<option>agent2</option>" in page(operator, "/ui/jobs/web")
    assert "<option>agent2</option>" not in page(operator, "/ui/jobs/db")
    assert operator.send("/ui/jobs/web", do="run", on="agent2").status == 303
    assert cluster.commands[0][0].on == ("agent2",)
    assert operator.send("/ui/jobs/db", do="run", on="agent2").status == 403
    assert len(cluster.commands) == 1


def test_job_and_run_pages_show_who_holds_the_lock_that_a_run_waits_for(admin: Browser, cluster: FakeCluster) -> None:
    uid = cluster.add_job("report", lock="db").uid
    assert "Lock db, free" in words(page(admin, "/ui/jobs/report"))
    cluster.lock_holders["db"] = "backup on db1"
    cluster.waits[uid] = {"r0": "lock db is held by backup on db1"}
    shown = words(page(admin, "/ui/jobs/report"))
    assert "Lock db, held by backup on db1" in shown
    assert "A run is waiting: lock db is held by backup on db1." in shown
    cluster.add_waiting("report", "r0")
    assert "This run is waiting: lock db is held by backup on db1." in words(page(admin, "/ui/runs/r0?job=report"))


def test_selected_jobs_can_be_disabled_and_deleted_together(admin: Browser, cluster: FakeCluster) -> None:
    """If a selected job no longer exists, the page names it, and the action still applies to the others."""
    for name in ("a", "b", "c"):
        cluster.add_job(name)
    key = re.search(r'name="form_key" value="(\w+)"', page(admin, "/ui/jobs"))
    assert key
    picked = {"form_key": key[1], "do": "disable"}
    url = admin.post("/ui/jobs?q=a", [("pick", "a"), ("pick", "c")], **picked).headers["Location"]
    assert (url.partition("&")[0], "Disabled 2 jobs (" in page(admin, url)) == ("/ui/jobs?q=a", True)
    assert [view.job.disabled for view in cluster.views.values()] == [True, False, True]
    response = admin.post("/ui/jobs", [("pick", "gone"), ("pick", "b")], **picked)
    assert response.status == 409
    assert "Disabled 1 of 2 jobs. gone: " in words(response.body.decode())
    assert cluster.views["b"].job.disabled
    assert (
        "Delete 2 jobs?"
        in admin.post("/ui/jobs", [("pick", "a"), ("pick", "b")], **picked | {"do": "ask"}).body.decode()
    )
    admin.post("/ui/jobs", [("pick", "a"), ("pick", "b")], **picked | {"do": "delete"})
    assert list(cluster.views) == ["c"]


def test_the_run_page_shows_live_output_and_can_kill_the_run(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.RUNNING)
    cluster.outputs[run.id] = b"one\ntwo\n"
    html = page(admin, f"/ui/runs/{run.run_id}")
    assert f'data-follow="/v1/jobs/a/executions/{run.public_id}/output?follow=true&amp;offset=8"' in html
    assert html.count('<li id="L') == 2
    admin.send(f"/ui/runs/{run.run_id}", do="kill")
    assert isinstance(cluster.commands[-1][0], StopRun)
    assert "Killed " in words(page(admin, f"/ui/runs/{run.run_id}"))


def test_the_run_page_offers_to_kill_all_runs_together(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    waiting = cluster.add_execution("a", Status.ARMED, run_id=f"{cluster.views['a'].uid}-0-1")
    url = f"/ui/runs/{waiting.run_id}"
    question = words(admin.send(url, do="ask-kill").body.decode())
    assert ("Cancel this run of a?" in question, "SIGTERM" in question, "Kill all" in question) == (True, False, False)
    cluster.add_execution("a", Status.RUNNING)
    assert 'name="all" value="1">Kill all 2 runs<' in admin.send(url, do="ask-kill").body.decode()
    admin.send(url, do="kill", all="1")
    assert [type(command) for command, _ in cluster.commands[-1:]] == [StopJob]


def test_the_run_page_refreshes_until_the_result_is_on_disk(admin: Browser, cluster: FakeCluster, monkeypatch) -> None:
    """A run has ended, but the database does not have its result yet. The page therefore reloads itself with a
    `refresh` meta tag, which works without JavaScript."""
    monkeypatch.setattr("meshcron.web.pages.run.DISK_SECONDS", 0)
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.FAILED)
    assert 'http-equiv="refresh"' not in page(admin, f"/ui/runs/{run.run_id}")
    cluster.disk_lags = 1
    assert 'http-equiv="refresh"' in page(admin, f"/ui/runs/{run.run_id}")


def test_the_run_page_explains_why_the_output_is_unavailable(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.RUNNING)
    cluster.unread = NoLeader("the machine of this run cannot serve its output at the moment")
    assert "the machine of this run cannot serve its output" in words(page(admin, f"/ui/runs/{run.run_id}"))


def test_the_run_page_shows_only_the_end_of_a_long_output(admin: Browser, cluster: FakeCluster) -> None:
    """The job wrote 2 MB, and the page stays below 20 kB."""
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.FAILED, output_bytes=2_000_000)
    cluster.outputs[run.id] = b"x" * 1_999_900 + b"\n" + b"y" * 92 + b"\nerror\n"
    html = page(admin, f"/ui/runs/{run.run_id}")
    assert "Only the end of the output is shown." in html
    assert html.count('<li id="L') == 3  # the first is the end of the long line
    assert len(html) < 20_000


def test_a_user_with_the_viewer_role_sees_no_action_buttons(visit: Visit, cluster: FakeCluster) -> None:
    """A viewer who sends a POST request anyway gets 403."""
    run_id = fail(cluster, "a")
    viewer = visit().sign_in("viewer")
    for path in ("/ui/", "/ui/jobs", "/ui/jobs/a", f"/ui/runs/{run_id}"):
        assert 'method="post"' not in page(viewer, path).partition("</main>")[0]
    for path in ("/ui/jobs", "/ui/jobs/a", f"/ui/runs/{run_id}"):
        assert viewer.send(path, form_on="/ui/login", do="run").status == 403
    # Likewise, an operator may not delete jobs.
    operator = visit().sign_in("operator")
    assert "Delete" not in page(operator, "/ui/jobs")
    assert operator.send("/ui/jobs", do="delete", pick="a").status == 403
    assert not any(isinstance(command, DeleteJob) for command, _ in cluster.commands)


def test_an_unknown_job_or_run_returns_404(admin: Browser) -> None:
    for path in ("/ui/jobs/gone", "/ui/runs/gone"):
        response = admin.get(path)
        assert response.status == 404
        assert "gone" in words(response.body.decode())


def test_upcoming_ticks_of_an_interval_schedule_start_at_the_next_run(admin: Browser, cluster: FakeCluster) -> None:
    """The ticks of `@every` are counted from the job's next run, not from the time of the request."""
    cluster.add_job("a", schedule="@every 1s")
    cluster.words, cluster.is_even = "Every second", True
    assert cluster.views["a"].next_wall_us == NOW_US + 3600 * SECOND_US
    assert re.findall(r"<span>([^<]*)</span></li>", page(admin, "/ui/jobs/a")) == ["1 h"] * 5


def test_pages_keep_showing_the_last_run_until_the_next_run_is_due(admin: Browser, cluster: FakeCluster) -> None:
    """The next run gets its record up to three seconds before it is due. In that time, the pages must still show the
    result of the previous run."""
    run_id = fail(cluster, "a")
    cluster.wall_us = cluster.rows[-1].finished_wall_us + SECOND_US
    due_us = cluster.wall_us + SECOND_US
    cluster.add_execution("a", Status.ARMED, scheduled_wall_us=due_us, due_cluster_us=due_us, started_wall_us=0)
    html = page(admin, "/ui/")
    assert f'href="/ui/runs/{run_id}?of=' in html
    assert "no space left" in words(html)
    assert "failed 1 s ago" in words(page(admin, "/ui/jobs"))


def test_the_job_page_describes_a_schedule_with_crontab_days(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a", crontab_days=True)
    assert "every day, as in a crontab" in words(page(admin, "/ui/jobs/a"))


def test_the_overview_warns_about_a_job_that_no_machine_matches(admin, cluster):
    """A disabled job causes no warning."""
    cluster.add_job("typo", tags={"role": "wbe"})
    cluster.add_job("off", tags={"role": "wbe"}, disabled=True)
    text = words(page(admin, "/ui/"))
    assert "1 cannot run 2 of 2 machines online There are warnings." in text
    assert "typo cannot run: no machine matches role=wbe" in text


def test_the_page_of_an_http_job_shows_its_request(admin, cluster):
    cluster.add_job("a", command="", executor="http", executor_config={"url": "https://example.org"})
    assert "Request GET https://example.org" in words(page(admin, "/ui/jobs/a"))


def test_the_run_page_refuses_to_repeat_a_run_that_has_not_started_yet(admin: Browser, cluster: FakeCluster) -> None:
    """A run is still waiting for a lock when the user asks to run it again. The response is 409, and nothing starts."""
    run_id = f"{cluster.add_job('report', lock='db').uid}-m9"
    cluster.add_waiting("report", run_id)
    response = admin.send(f"/ui/runs/{run_id}", do="run")
    assert (response.status, cluster.commands) == (409, [])
    assert "run has not started yet" in words(response.body.decode())
