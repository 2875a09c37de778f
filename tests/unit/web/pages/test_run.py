"""The Job and Run pages: the command that ran, killing, retrying and deleting."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Job, Status
from meshcron.domain.run_marks import BACKFILL
from meshcron.errors import NoLeader
from meshcron.formats.audit import Note, Record
from tests.unit.web.conftest import hidden
from tests.unit.web.reading import EVIL, page, words

BLANK = Job(name="", schedule="")


def edit(cluster, *, recorded=True, **changes):
    """Edits the job `a` as the catalog does: the log index becomes both the job's revision and the index of the audit
    record."""
    view = cluster.views["a"]
    cluster.index += 1
    cluster.views["a"] = replace(view, job=replace(view.job, **changes), revision=cluster.index)
    old = replace(BLANK, **{key: getattr(view.job, key) for key in changes})
    if recorded:
        note = Note("admin@::1 via agent1", cluster.wall_us, "job.change", "a")
        cluster.audited.append(Record(cluster.index, note, old, replace(BLANK, **changes), view.revision))


def command(browser, execution):
    section = page(browser, f"/ui/runs/{execution.run_id}").partition('data-part="command">')[2]
    return words('<main id="main">' + section.partition("</section>")[0])


def test_each_run_shows_the_command_that_it_ran(admin, cluster):
    cluster.add_job("a", command="echo one")
    first = cluster.add_execution("a")
    edit(cluster, disabled=True)
    assert command(admin, first) == "Command echo one"
    edit(cluster, command="echo two")
    second = cluster.add_execution("a")
    edit(cluster, command="", executor="http", executor_config={"url": "https://example.org"})
    third = cluster.add_execution("a")
    assert [command(admin, one) for one in (first, second, third)] == [
        "Command echo one The job has a different command now.",
        "Command echo two The job has a different command now.",
        "Request GET https://example.org",
    ]


@pytest.mark.parametrize(("role", "is_shown"), [("viewer", False), ("operator", False), ("editor", True)])
def test_a_password_that_was_removed_from_a_command_is_hidden_below_the_role_editor(visit, cluster, role, is_shown):
    cluster.add_job("a", command="dump -phunter2")
    before = cluster.add_execution("a")
    edit(cluster, command="dump")
    after = cluster.add_execution("a")
    browser = visit().sign_in(role)
    assert ("hunter2" in page(browser, f"/ui/runs/{before.run_id}")) == is_shown
    assert "The job has a different command now." in command(browser, before)
    assert command(browser, after) == "Command dump"


@pytest.mark.parametrize("gap", ["first", "middle", "last", "older protocol", "too large"])
def test_the_command_of_a_run_is_shown_as_unknown_if_the_audit_log_has_a_gap(admin, cluster, gap):
    cluster.add_job("a", command="echo 0")
    execution = cluster.add_execution("a")
    for number, place in enumerate(("first", "middle", "last"), 1):
        edit(cluster, command=f"echo {number}", recorded=place != gap)
    if damage := {"older protocol": {"replaced": 0}, "too large": {"old": None, "new": None}}.get(gap):
        cluster.audited[1] = replace(cluster.audited[1], **damage)
    assert command(admin, execution).startswith("Command The command of this run is not recorded.")
    assert "echo" not in page(admin, f"/ui/runs/{execution.run_id}")


def on(cluster, machine, status, **more):
    node_id = next(key for key, name in cluster.names.items() if name == machine)
    values = {"run_id": "r", "agent": machine, "node_id": node_id, "scheduled_wall_us": cluster.wall_us}
    return cluster.add_execution("a", Status(status), **(values | more))


def test_killing_a_run_asks_for_confirmation_and_names_the_machines_that_are_offline(admin, cluster):
    cluster.add_job("a")
    on(cluster, "agent1", "running")
    on(cluster, "agent2", "running")
    assert re.findall(r'name="do" value="([\w-]+)"', page(admin, "/ui/runs/r")) == ["ask-kill"]
    question = words(admin.send("/ui/runs/r", do="ask-kill").body.decode())
    assert question.startswith("Kill this run of a? Its processes on agent1, agent2 get SIGTERM")
    cluster.failed = {"agent2"}
    question = words(admin.send("/ui/runs/r", do="ask-kill").body.decode())
    assert "agent2 is offline and cannot be signalled now." in question
    assert "Its processes on agent1 get" in question
    assert cluster.commands == []


def test_killing_a_run_that_has_just_ended_shows_an_error_instead_of_a_success(admin, cluster):
    cluster.add_job("a")
    on(cluster, "agent1", "success")
    response = admin.send("/ui/runs/r", do="kill")
    assert (response.status, cluster.commands) == (409, [])
    assert "run ended before it could be killed" in words(response.body.decode())


def test_a_run_on_an_offline_machine_is_not_shown_as_running(admin, cluster):
    cluster.add_job("a")
    cluster.wall_us = on(cluster, "agent2", "running").started_wall_us
    cluster.failed = {"agent2"}
    for path in ("/ui/runs/r", "/ui/jobs/a", "/ui/history", "/ui/machines/agent2"):
        assert "machine offline" in words(page(admin, path)), path


def test_the_retry_button_runs_the_job_only_on_machines_whose_last_attempt_failed(admin, cluster):
    """A run has ended on four machines. Two of them succeeded, one only at its second attempt. The button runs the job
    on the other two, with the environment variables of the original run."""
    cluster.names |= {"node-3": "agent3", "node-4": "agent4"}
    cluster.add_job("a")
    manual = {"trigger": "manual", "env": {"DRY_RUN": "hidden value"}}
    for machine, status in {"agent1": "failed", "agent2": "timeout", "agent3": "success", "agent4": "lost"}.items():
        on(cluster, machine, status, is_retried=machine == "agent1", **manual)
    on(cluster, "agent1", "success", attempt=2)
    for path in ("/ui/runs/r", "/ui/jobs/a"):
        assert ("Retry failed machines" in page(admin, path), "hidden value" in page(admin, path)) == (True, False)
    confirmed = hidden(admin.send("/ui/runs/r", do="run"), "confirmed")
    assert admin.send("/ui/runs/r", do="retry").status == 303
    assert admin.send("/ui/runs/r", do="run", confirmed=confirmed).status == 303
    sent = [(one.on, one.env) for one, _ in cluster.commands]
    env = manual["env"] | {"MESHCRON_SCHEDULED_AT": "2030-01-01T00:00:00Z"}
    assert sent == [(("agent2", "agent4"), env), ((), env)]


def test_retry_includes_machines_that_were_skipped_because_the_run_failed_elsewhere(admin, cluster):
    cluster.names |= {"node-3": "agent3", "node-4": "agent4"}
    cluster.add_job("a")
    on(cluster, "agent1", "success")
    on(cluster, "agent2", "failed")
    on(cluster, "agent3", "skipped", reason="not started: the run failed on agent2", output_tail="")
    on(cluster, "agent4", "skipped", reason="role=db is paused", output_tail="")
    assert "not started: the run failed on agent2" in page(admin, "/ui/runs/r")
    admin.send("/ui/runs/r", do="retry")
    assert cluster.commands[0][0].on == ("agent2", "agent3")


@pytest.mark.parametrize("statuses", [("success", "success"), ("failed", "running"), ("killed", "success")])
def test_retry_without_a_failed_run_starts_nothing(admin, cluster, statuses):
    cluster.add_job("a")
    for machine, status in zip(("agent1", "agent2"), statuses, strict=True):
        on(cluster, machine, status)
    assert "Retry failed" not in page(admin, "/ui/runs/r")
    assert (admin.send("/ui/runs/r", do="retry").status, cluster.commands) == (409, [])


def test_an_operator_cannot_repeat_a_run_with_variables_that_need_an_editor(visit, cluster):
    cluster.add_job("a")
    on(cluster, "agent1", "failed", trigger="manual", env={"LD_PRELOAD": "x"})
    operator = visit().sign_in("operator")
    assert [operator.send("/ui/runs/r", do=action).status for action in ("retry", "run")] == [403, 403]
    assert cluster.commands == []


def test_the_run_again_button_uses_the_machine_chosen_for_the_original_run(admin, cluster):
    cluster.add_job("a")
    on(cluster, "agent2", "failed", run_id="7-n9", trigger="manual")
    admin.send("/ui/runs/7-n9", do="run")
    assert cluster.commands[0][0].on == ("agent2",)


def test_deleting_a_job_needs_confirmation(admin, cluster):
    cluster.add_job("a")
    assert words(admin.send("/ui/jobs/a", do="ask-delete").body.decode()).startswith(
        "Delete the job a? This permanently deletes the history. An admin can restore the definition."
    )
    assert cluster.commands == []
    assert admin.send("/ui/jobs/a", do="delete").headers["Location"] == "/ui/jobs"
    assert cluster.views == {}


def test_a_job_with_dependents_cannot_be_deleted(admin, cluster):
    cluster.views["a"] = replace(cluster.add_job("a"), dependents=("b",))
    response = admin.send("/ui/jobs/a", do="ask-delete")
    assert (response.status, "jobs run after &#x27;a&#x27;: b" in words(response.body.decode())) == (409, True)


def test_the_run_page_escapes_the_old_command_of_a_job_that_was_edited_since(admin, cluster):
    cluster.add_job("a", command=EVIL)
    execution = cluster.add_execution("a")
    edit(cluster, command="true")
    assert "&lt;script&gt;" in command(admin, execution)


def test_a_skip_reason_stored_in_old_wording_is_shown_in_the_current_wording(admin, cluster):
    cluster.add_job("a")
    empty = {"started_wall_us": 0, "finished_wall_us": 0, "output_tail": ""}
    on(cluster, "agent2", "skipped", reason="agent down: a later run makes up for it", **empty)
    cluster.wall_us = cluster.rows[0].scheduled_wall_us
    for path in ("/ui/runs/r", "/ui/jobs/a", "/ui/history", "/ui/machines/agent2"):
        text = words(page(admin, path))
        assert ("machine offline: a later run catches up" in text, "agent down" in text) == (True, False), path


@pytest.mark.parametrize(
    ("status", "more", "shown"),
    [
        ("running", {}, "agent2 is offline, so the output is not available."),
        ("success", {}, "done 1 line"),
        ("failed", {"output_bytes": 10**6}, "done agent2 is offline, so only the end of the output is available."),
    ],
)
def test_an_offline_machine_is_not_asked_for_output(admin, cluster, monkeypatch, status, more, shown):
    monkeypatch.delattr("meshcron.web.run_output.read_output")
    cluster.add_job("a")
    on(cluster, "agent2", status, **more)
    cluster.failed = {"agent2"}
    assert shown in words(page(admin, "/ui/runs/r"))


@pytest.mark.parametrize(("stop", "is_pending"), [("kill", True), ("leave", False), ("", False)])
def test_the_kill_button_is_hidden_while_a_kill_is_pending(admin, cluster, stop, is_pending):
    cluster.add_job("a")
    on(cluster, "agent1", "killed")
    on(cluster, "agent2", "running", stop=stop)
    cluster.failed = {"agent2"}
    html = page(admin, "/ui/runs/r")
    assert ("A kill is pending" in html, "ask-kill" not in html) == (is_pending, is_pending)


def test_the_run_page_has_a_caption_for_the_dependency_graph(admin, cluster):
    cluster.add_job("parent")
    cluster.add_job("a", parent_jobs=("parent",))
    on(cluster, "agent1", "success")
    assert "Dependencies with the related run of each job" in words(page(admin, "/ui/runs/r"))


def add_requested_run(cluster, run_id, actor):
    """Adds a run, and an audit record with the index 9. Returns the path of the run's page."""
    cluster.add_job("a")
    cluster.audited.append(Record(9, Note(f"{actor}@::1 via agent1", cluster.wall_us, "job.run", "a")))
    return f"/ui/runs/{cluster.add_execution('a', run_id=run_id).run_id}"


@pytest.mark.parametrize("role", ["viewer", "operator", "editor", "admin"])
def test_only_readers_of_the_audit_log_see_who_started_a_run(visit, cluster, role):
    browser = visit().sign_in(role)
    html = page(browser, add_requested_run(cluster, "7-m9", "anna"))
    assert ("anna" in html) == (browser.get("/v1/audit").status == 200) == (role == "admin")


@pytest.mark.parametrize(
    ("run_id", "is_known"),
    [("7-m9", True), (f"7-n9{BACKFILL}", True), ("7-m8", False), ("7-m10", False), ("7-9-9", False), ("7-p9", False)],
)
def test_a_run_is_attributed_only_to_its_own_audit_record(admin, cluster, run_id, is_known):
    shown = words(page(admin, add_requested_run(cluster, run_id, "<anna>")))
    assert ("Started by" in shown, "Started by &lt;anna&gt;" in shown) == (is_known, is_known)


@pytest.mark.parametrize("size", [4096, 4097, 10**6])
@pytest.mark.parametrize("is_kept", [True, False])
def test_the_page_and_the_api_say_when_only_the_stored_end_of_an_output_is_left(admin, cluster, size, is_kept):
    output = "\nlast line\n".rjust(size, "x")
    cluster.add_job("a")
    run = cluster.add_execution("a", output_tail=output[-4096:], output_bytes=size)
    cluster.outputs[run.id] = output.encode() if is_kept else b""
    is_tail = size > 4096 and not is_kept
    shown = words(page(admin, f"/ui/runs/{run.run_id}"))
    assert "last line" in shown
    assert ("only the end of the output is available" in shown) == is_tail
    assert ("Download it to see all" in shown) == (is_kept and size == 10**6)
    response = admin.get(f"/v1/executions/a/{run.public_id}/output")
    assert (response.status, response.headers.get("X-Meshcron-Tail-Of")) == (200, str(size) if is_tail else None)


def test_the_page_shows_the_stored_end_of_a_long_output_whose_machine_does_not_respond(admin, cluster):
    cluster.add_job("a")
    run = cluster.add_execution("a", output_tail="last line\n", output_bytes=10**6)
    cluster.unread = NoLeader("timed out")
    assert "last line agent1 is unreachable, so only the end" in words(page(admin, f"/ui/runs/{run.run_id}"))


@pytest.mark.parametrize(
    ("status", "more", "shown"),
    [
        ("skipped", {"reason": "agent down"}, "agent1"),
        ("armed", {}, "agent1"),
        ("failed", {"reason": "no such user"}, "agent2"),
    ],
)
def test_the_page_shows_the_output_of_a_machine_that_ran_unless_another_has_failed(admin, cluster, status, more, shown):
    cluster.add_job("a")
    manual = {"trigger": "manual", "run_id": "7-m9"}
    on(cluster, "agent1", "success", **manual)
    on(cluster, "agent2", status, started_wall_us=0, finished_wall_us=0, output_tail="", **manual, **more)
    html = words(page(admin, "/ui/runs/7-m9"))
    assert "Succeeded" not in html
    assert f"Output on {shown}" in html


def test_the_page_confirms_a_kill_until_the_process_has_ended(admin, cluster):
    cluster.add_job("a")
    on(cluster, "agent1", "running", stop="kill")
    on(cluster, "agent1", "killed", stop="kill", run_id="ended")
    html = page(admin, "/ui/runs/r")
    assert ("The kill was accepted." in html, "ask-kill" in html) == (True, False)
    assert "The kill was accepted." not in page(admin, "/ui/runs/ended")
