"""How a whole agent turns a user's command into a log entry, or rejects it with a reason."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Token
from meshcron.domain.run_variables import given
from meshcron.errors import (
    Conflict,
    InvalidRequest,
    InvalidSchedule,
    MeshcronError,
    NotFound,
    PreconditionFailed,
    TooLarge,
    UnknownExecution,
    UnknownJob,
)
from meshcron.formats.messages import Admit
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab
from tests.unit.core.samples import profile


@pytest.fixture
def lab() -> Lab:
    """A leading agent without jobs, at second 0."""
    return Lab().start()


def put(
    lab: Lab, name: str = "job", schedule: str = "@manually", *, if_revision: int | None = None, **job: object
) -> object:
    fields = {"command": "true", **job, "name": name, "schedule": schedule}
    return lab.ask(commands.PutJob(Job(**fields), if_revision))  # type: ignore[arg-type] # the test chooses the fields


# ---- PutJob


def test_creating_a_job_returns_it_with_its_next_run_time(lab: Lab) -> None:
    response = lab.put(schedule="30 8 * * *")
    assert response.created
    assert response.view.next_wall_us == second(30 * 60)
    assert lab.view() == response.view


def test_saving_a_job_with_if_revision_requires_that_revision(lab: Lab) -> None:
    """`if_revision` works like HTTP's `If-Match`: 0 means that the job must not exist, and any other value must be its
    current revision."""
    assert isinstance(put(lab, if_revision=3), PreconditionFailed)
    created = put(lab, if_revision=0)
    assert isinstance(created, commands.JobResponse)
    assert isinstance(put(lab, if_revision=0), PreconditionFailed)
    edited = put(lab, if_revision=created.view.revision, command="new")
    assert isinstance(edited, commands.JobResponse)
    assert isinstance(put(lab, if_revision=created.view.revision, command="newer"), PreconditionFailed)
    assert lab.view().job.command == "new"


def test_a_job_with_an_unknown_parent_is_rejected(lab: Lab) -> None:
    refused = put(lab, "child", parent_jobs=("nobody",))
    assert isinstance(refused, InvalidRequest)
    assert refused.field == "parent_job"
    assert lab.agent.state.uids == {}


def test_a_cycle_of_parent_jobs_is_rejected(lab: Lab) -> None:
    """A job cannot be its own parent, directly or through other jobs. Two paths to the same ancestor are allowed."""
    put(lab, "a")
    put(lab, "b", parent_jobs=("a",))
    put(lab, "c", parent_jobs=("b",))
    for parents in (("a",), ("b",), ("c",)):
        assert isinstance(put(lab, "a", parent_jobs=parents), InvalidRequest)
    assert isinstance(put(lab, "new", parent_jobs=("new",)), InvalidRequest)
    put(lab, "d", parent_jobs=("b", "c"))
    assert lab.view("d").job.parent_jobs == ("b", "c")


def test_the_leader_rejects_a_job_with_an_invalid_schedule(lab: Lab) -> None:
    """The leader validates the schedule itself, although the API has already done so. The log must never contain a
    schedule that cannot be parsed."""
    assert isinstance(put(lab, schedule="61 * * * *"), InvalidSchedule)
    assert lab.agent.state.uids == {}


def test_the_crontab_days_field_is_stored_only_if_it_affects_the_schedule() -> None:
    """The field `crontab_days` selects cron's rule for combining the day of the month and the weekday. It is
    dropped where it makes no difference."""
    lab = Lab().start()
    assert isinstance(put(lab, "plain", schedule="0 3 * * *", crontab_days=True), commands.JobResponse)
    assert not lab.view("plain").job.crontab_days
    assert isinstance(put(lab, "sunday", schedule="0 0 1-7 * */7", crontab_days=True), commands.JobResponse)
    assert lab.view("sunday").job.crontab_days


def test_an_empty_list_of_parameters_is_stored() -> None:
    """The field lists the variables that an operator may set for a run. An empty list forbids all of them."""
    lab = Lab().start()
    put(lab, "a")
    put(lab, "a", parameters=())
    assert lab.view("a").job.parameters == ()


def test_a_child_job_gets_the_name_and_status_of_its_parent_in_environment_variables() -> None:
    """The child's run gets `MESHCRON_PARENT` and `MESHCRON_PARENT_STATUS`, even if it had to wait in a queue first."""
    lab = Lab().start()
    put(lab)
    put(lab, "child", parent_jobs=("job",), concurrency="queue")
    lab.run("child")
    lab.run("job")
    lab.end_all()
    lab.advance(1)
    last = lab.executions("child")[-1]
    assert lab.launches[last.id].env["MESHCRON_PARENT"] == "job"
    assert lab.launches[last.id].env["MESHCRON_PARENT_STATUS"] == "success"


def test_a_job_too_large_for_a_log_entry_is_rejected(lab: Lab) -> None:
    """A log entry is limited to 256 KiB. A larger job is rejected, and the leader still accepts a normal job
    afterwards."""
    assert isinstance(put(lab, command="x" * 256 * 1024), TooLarge)
    assert isinstance(put(lab), commands.JobResponse)


def test_editing_a_job_does_not_affect_runs_that_are_already_armed(lab: Lab) -> None:
    """Armed runs still use the old command. The response to the edit gives the time of the first tick that uses the new
    command."""
    lab.put(command="old")
    lab.advance_to(0.6)  # second 3 is armed half a second off: at 0.5
    response = lab.put(command="new")
    assert response.holds_from_wall_us == second(4)
    lab.advance_to(5.7)
    assert [launch.command for launch in lab.launches.values()] == ["old", "old", "old", "new", "new"]
    assert [tick for tick, _, _ in lab.records()] == list(range(1, 9))


def test_an_edit_keeps_the_tick_times_of_an_interval_schedule(lab: Lab) -> None:
    """The ticks of an `@every` schedule are counted from the creation of the job, not from its last edit (API contract,
    Schedules)."""
    lab.put(schedule="@every 10s")
    lab.advance_to(4)
    assert lab.put(schedule="@every 10s", command="new").view.next_wall_us == second(10)


def test_an_edit_of_a_job_is_delayed_until_its_due_tick_is_recorded(lab: Lab) -> None:
    """A job is edited just when one of its ticks is due. The leader first handles that tick with the old definition, so
    that the tick gets a record (P2)."""
    lab.put(schedule="*/10 * * * * *", concurrency="forbid")
    lab.advance_to(10)
    lab.disk_answers = False
    lab.advance_to(20)
    assert put(lab, schedule="@manually") is None
    lab.disk_answers = True
    lab.sync()
    assert isinstance(lab.answers[lab.last_call], commands.JobResponse)
    assert [(tick, reason) for tick, _, reason in lab.records()] == [
        (10, ""),
        (20, "overlap: the last run is still open"),
    ]


@pytest.mark.parametrize(
    ("late_s", "records"), [(5, [(-5, "running", "")]), (3000, [(-3000, "running", "")]), (4000, [])]
)
def test_a_one_time_job_in_the_past_runs_only_within_the_start_deadline(
    lab: Lab, late_s: int, records: list[tuple[int, str, str]]
) -> None:
    """The default `start_deadline` is one hour (API contract, Schedules)."""
    minutes, seconds = divmod(3600 * 8 - late_s, 60)
    put(lab, schedule=f"@at 2027-01-15T{minutes // 60:02}:{minutes % 60:02}:{seconds:02}Z")
    lab.advance(1)
    assert lab.records() == records


def test_an_edit_during_the_commit_of_a_tick_waits_without_busy_looping(lab: Lab) -> None:
    """The edit is not rejected while the disk is slow, and it succeeds once the tick is committed."""
    lab.put(schedule="*/10 * * * * *", concurrency="forbid")
    lab.advance_to(19.9999)
    lab.disk_answers = False
    lab.advance_to(20.0001)  # the skip of second 20 is on its way to the disk
    wakes = lab.wakes
    assert put(lab, schedule="@daily", command="new") is None
    lab.advance(0.5)
    assert lab.wakes - wakes <= 2
    lab.disk_answers = True
    lab.sync()
    lab.advance(0.1)
    assert isinstance(lab.answers[lab.last_call], commands.JobResponse)
    assert lab.view().job.command == "new"


def test_the_response_to_disabling_a_job_lists_its_unfinished_executions(lab: Lab) -> None:
    """One execution is running when the job is disabled, and three more are armed. The response lists all four."""
    lab.put()
    lab.advance_to(1.7)
    open_before = sorted(one.public_id for one in lab.executions())
    assert len(open_before) == 4
    assert sorted(lab.put(disabled=True).open_executions) == open_before


def test_creating_a_job_with_the_run_on_create_option_starts_one_manual_run(lab: Lab) -> None:
    assert lab.ask(commands.PutJob(Job(name="job", schedule="@daily", command="true"), run_on_create=True)).created
    assert lab.only().trigger == "manual"
    assert len(lab.launches) == 1


def test_a_job_is_saved_although_its_concurrency_refuses_the_run_on_create(lab: Lab) -> None:
    lab.put(schedule="@daily", concurrency="forbid")
    running = lab.run()
    job = Job(name="job", schedule="@daily", command="false", concurrency="forbid")
    assert lab.ask(commands.PutJob(job, run_on_create=True)).view.job.command == "false"
    assert lab.only().run_id == running


# ---- DeleteJob, ClearHistory, tokens


def test_a_delete_checks_the_revision_if_one_is_given(lab: Lab) -> None:
    put(lab)
    revision = lab.view().revision
    assert isinstance(lab.ask(commands.DeleteJob("job", revision + 1)), PreconditionFailed)
    assert isinstance(lab.ask(commands.DeleteJob("job", revision)), commands.JobResponse)
    put(lab)
    assert isinstance(lab.ask(commands.DeleteJob("job")), commands.JobResponse)


@pytest.mark.parametrize(
    "command",
    [commands.DeleteJob("job"), commands.RunJob("job"), commands.ClearHistory("job")],
    ids=lambda c: type(c).__name__,
)
def test_a_command_for_an_unknown_job_fails_with_its_name(lab: Lab, command: commands.Command) -> None:
    refused = lab.ask(command)
    assert isinstance(refused, UnknownJob)
    assert refused.name == "job"


def test_clearing_the_history_keeps_open_runs(lab: Lab) -> None:
    """The finished records are deleted, and the counters are reset."""
    put(lab)
    lab.run()
    lab.end_all()
    lab.run()
    lab.ask(commands.ClearHistory("job"))
    lab.advance(0.2)
    assert [status for _, status, _ in lab.records()] == ["running"]
    assert lab.view().success_count == 0


def test_tokens_can_be_created_and_revoked_and_need_unique_names(lab: Lab) -> None:
    token = Token(id="t9", name="ci", role="viewer", sha256="99", created_wall_us=second(0))
    assert lab.ask(commands.PutToken(token)) == token
    clash = Token(id="t10", name="ci", role="admin", sha256="98", created_wall_us=second(0))
    assert isinstance(lab.ask(commands.PutToken(clash)), Conflict)
    assert lab.ask(commands.RevokeToken("t9")) == token
    assert isinstance(lab.ask(commands.RevokeToken("t9")), NotFound)


# ---- RemoveMember


@pytest.mark.parametrize("by", ["another", "b" * 32])
def test_a_member_is_removed_by_name_or_node_id(lab: Lab, by: str) -> None:
    """The request succeeds once the removal has begun. The member is soon gone, and its number is not reused."""
    lab.hear(Admit(profile("another", "b" * 32)))
    assert sorted(one.name for one in lab.agent.state.members.values()) == ["another", "one"]
    assert not isinstance(lab.ask(commands.RemoveMember(by)), MeshcronError)
    lab.advance(5)
    assert [one.name for one in lab.agent.state.members.values()] == ["one"]
    lab.hear(Admit(profile("third", "d" * 32), roster_index=lab.agent.state.roster_index))
    assert sorted(lab.agent.state.members) == [1, 3]


def test_an_unknown_member_and_the_last_member_cannot_be_removed(lab: Lab) -> None:
    """A cluster without members could not store its jobs."""
    assert isinstance(lab.ask(commands.RemoveMember("nobody")), NotFound)
    assert isinstance(lab.ask(commands.RemoveMember("one")), Conflict)
    assert [one.name for one in lab.agent.state.members.values()] == ["one"]


# ---- RunJob


def test_a_manual_run_runs_now_with_its_parameters(lab: Lab) -> None:
    """The response has the run ID. The run's parameters override the job's environment variables."""
    put(lab, env={"A": "job's", "B": "job's"})
    run_id = lab.run(env={"A": "mine"})
    lab.advance(0.2)
    one = lab.only()
    assert (one.run_id, one.trigger, one.status) == (run_id, "manual", "running")
    env = lab.launches[one.id].env
    assert (env["A"], env["B"], env["MESHCRON_RUN"]) == ("mine", "job's", run_id)


def test_a_disabled_job_can_be_run_manually(lab: Lab) -> None:
    """The manual run does not enable the job's schedule."""
    put(lab, schedule="* * * * * *", disabled=True)
    lab.run()
    lab.advance(5)
    assert len(lab.launches) == 1


def test_a_manual_run_starts_while_the_cluster_is_paused(lab: Lab) -> None:
    """A pause affects only scheduled runs (API contract, pause)."""
    put(lab)
    lab.ask(commands.SetPaused(True))
    lab.run()
    assert len(lab.launches) == 1


def test_a_manual_run_without_a_matching_agent_is_recorded_as_skipped(lab: Lab) -> None:
    put(lab, tags={"role": "db"})
    lab.run()
    assert lab.records() == [(0, "skipped", "no agent matches its tags")]


def test_concurrency_forbid_also_rejects_manual_runs(lab: Lab) -> None:
    """A manual run is rejected until the open run is over, including its retries."""
    put(lab, concurrency="forbid", retries=1, retry_delay_us=SECOND_US)
    lab.run()
    assert isinstance(lab.ask(commands.RunJob("job")), Conflict)
    lab.end_all(code=1)
    assert isinstance(lab.ask(commands.RunJob("job")), Conflict)
    lab.advance(2)
    lab.end_all()
    lab.run()
    assert len(lab.launches) == 3


def test_concurrency_queue_accepts_one_manual_run_and_rejects_the_next(lab: Lab) -> None:
    """The queued run starts with its own parameters when the first run has ended."""
    put(lab, concurrency="queue")
    first = lab.run()
    waiting = lab.run(env={"A": "1"})
    assert isinstance(lab.ask(commands.RunJob("job")), Conflict)
    assert [(one.run_id, one.awaits_condition) for one in lab.executions()] == [(first, False), (waiting, True)]
    lab.end_all()
    assert [(one.run_id, given(one.env)) for one in lab.executions()] == [(first, {}), (waiting, {"A": "1"})]


def test_concurrency_replace_lets_a_manual_run_kill_the_open_run(lab: Lab) -> None:
    """The second run starts only after the first has ended."""
    put(lab, concurrency="replace")
    first = lab.run()
    second_run = lab.run()
    old, _ = lab.executions()
    assert lab.signals == [(old.id, False)]
    lab.end(old.id, None, signal=15)
    lab.advance(0.2)
    assert [(one.run_id, one.status) for one in lab.executions()] == [(first, "killed"), (second_run, "running")]


def test_concurrency_replace_kills_nothing_if_the_new_run_is_rejected(lab: Lab) -> None:
    """The new run is too large for the log. No entry is written, and the first run continues."""
    put(lab, concurrency="replace")
    first = lab.run()
    written = len(lab.disk.log)
    assert isinstance(lab.ask(commands.RunJob("job", {"A": "x" * 256 * 1024})), TooLarge)
    assert len(lab.disk.log) == written
    lab.advance(0.2)
    assert [(one.run_id, one.status, one.stop) for one in lab.executions()] == [(first, "running", "")]


def test_concurrency_forbid_starts_only_one_of_two_simultaneous_manual_runs(lab: Lab) -> None:
    """Both runs are proposed before either is committed. The second gets a conflict."""
    put(lab, concurrency="forbid")
    lab.disk_answers = False
    lab.ask(commands.RunJob("job"))
    lab.ask(commands.RunJob("job"))
    lab.disk_answers = True
    lab.sync()
    outcomes = sorted(type(outcome).__name__ for outcome in list(lab.answers.values())[-2:])
    assert outcomes == ["Conflict", "JobResponse"]
    assert len(lab.launches) == 1


# ---- StopRun


def test_stopping_a_run_sends_sigterm_and_records_it_as_killed(lab: Lab) -> None:
    put(lab)
    run_id = lab.run()
    one = lab.only()
    assert lab.ask(commands.StopRun(run_id)) == commands.StopResponse(run_id, (one.public_id,))
    assert lab.signals == [(one.id, False)]
    lab.end(one.id, None, signal=15)
    assert lab.only().status == "killed"


def test_stopping_an_execution_kills_it_or_cancels_its_retry(lab: Lab) -> None:
    """A running execution gets a signal, and a failed execution loses its pending retry. If there is nothing left to
    stop, the request fails with `UnknownExecution`."""
    put(lab, retries=3, retry_delay_us=60 * SECOND_US)
    run_id = lab.run()
    one = lab.only()
    asked = commands.StopRun(run_id, one.id)
    lab.end_all(code=1)
    assert lab.ask(asked) == commands.StopResponse(run_id, ())
    assert isinstance(lab.ask(asked), UnknownExecution)
    second = lab.run()
    running = next(iter(lab.agent.state.open.values()))
    assert lab.ask(commands.StopRun(second, running.id)) == commands.StopResponse(second, (running.public_id,))
    assert lab.signals == [(running.id, False)]


def test_a_run_that_waits_for_its_retry_can_be_stopped(lab: Lab) -> None:
    """There is no process to kill, so the pending retry is recorded as skipped."""
    put(lab, retries=3, retry_delay_us=60 * SECOND_US)
    run_id = lab.run()
    lab.end_all(code=1)
    assert lab.ask(commands.StopRun(run_id)) == commands.StopResponse(run_id, ())
    lab.advance(120)
    assert [(status, reason) for _, status, reason in lab.records()] == [
        ("failed", "exit code 1"),
        ("skipped", "stopped"),
    ]


@pytest.mark.parametrize("command", [commands.StopRun("no-run"), commands.StopRun("no-run", "no-execution")])
def test_stopping_an_unknown_or_finished_run_fails(lab: Lab, command: commands.StopRun) -> None:
    put(lab)
    assert isinstance(lab.ask(command), UnknownExecution)
    run_id = lab.run()
    lab.end_all()
    assert isinstance(lab.ask(commands.StopRun(run_id)), UnknownExecution)
    assert isinstance(lab.ask(commands.StopRun(run_id)), MeshcronError)


def test_an_execution_can_be_stopped_only_through_its_own_run(lab: Lab) -> None:
    """The ID of another run's execution is reported as unknown."""
    put(lab)
    first, second_run = lab.run(), lab.run()
    (one, other) = lab.executions()
    assert isinstance(lab.ask(commands.StopRun(first, other.id)), UnknownExecution)
    assert lab.ask(commands.StopRun(second_run, other.id)) == commands.StopResponse(second_run, (other.public_id,))
    assert lab.signals == [(other.id, False)]
    assert one.id in lab.running


def test_a_run_request_for_a_deleted_job_does_not_start_a_new_job_with_the_same_name(lab: Lab) -> None:
    """A request to run a job is authorized, and the job is then replaced by another with the same name. The request
    identifies its job by `uid`, so the new job does not start. This matters for tokens that are limited to one job."""
    uid = put(lab).view.uid
    assert isinstance(lab.ask(commands.RunJob("job", uid=uid)), commands.JobResponse)
    lab.ask(commands.DeleteJob("job"))
    put(lab)
    assert isinstance(lab.ask(commands.RunJob("job", uid=uid)), UnknownJob)
