"""A run with a warning exit code is a success for every rule, and a warning in its record, its job and its alerts."""

import pytest

from meshcron.domain import commands
from meshcron.domain.model import Job, Status
from meshcron.domain.notices import Receiver
from meshcron.runtime.notify.text import headline
from meshcron.service.health.status import Statuses
from tests.simulation.scenes import add_receiver, ask, at_end, led, put, run_now, standing
from tests.simulation.standalone_scenes import WORKERS, Site, every

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

WARNS = {"warning_exit_codes": (24,)}


@pytest.fixture
def site():
    """Two machines whose processes exit with 24. `ops` gets warnings, and `plain` and `ping` do not."""
    site = Site()
    site.fails = lambda _host: 24
    add_receiver(site.world, "ops", Receiver(kind="webhook", to="http://localhost/", on=("failure", "warning")))
    add_receiver(site.world, "plain", Receiver(kind="webhook", to="http://localhost/", on=("failure", "success")))
    add_receiver(site.world, "ping", Receiver(kind="ping", to="http://localhost/"))
    return site


def status_of(site, uid):
    leader = led(site.world)
    return Statuses(leader.agent.state, standing(leader).member_views(), site.world.true_wall_us).of(site.job(uid))


def sent(site, receiver, job="job"):
    messages = {one.id: one for one in site.world.notified if one.receiver == receiver}.values()
    return [(one.event, headline(one)) for message in messages for one in message.notices if one.job == job]


def run(site, name="job"):
    run_now(site.world, name)
    site.run(3)


@pytest.mark.parametrize("standalone", [False, True])
def test_a_warning_causes_no_retry_or_pause_and_starts_the_children(site, standalone):
    uid = site.add(schedule=every(20), standalone=standalone, retries=2, pause_after=1, **WARNS)
    child = put(site.world, "child", "@manually", parent_jobs=("job",), tags=WORKERS, success_exit_codes=(24,))
    site.run_to(5, of=20)

    job, status, words = site.job(uid), status_of(site, uid), f"on {site.worker.name} with a warning (exit code 24)"
    assert [(one.status, one.reason, one.warning_code) for one in site.records(uid)] == [(Status.SUCCESS, "", 24)]
    assert [(one.status, one.warning_code) for one in site.records(child)] == [(Status.SUCCESS, None)]
    assert (job.success_count, job.error_count, job.job.paused_until) == (1, 0, 0)
    assert (status.status, status.is_warning, status.warning_code) == ("ok", False, 24)
    assert status.reason() == f"The last run succeeded with a warning (exit code 24) on {site.worker.name}."
    assert sent(site, "ops") == [("warning", f"job succeeded {words}")]
    assert sent(site, "plain") == sent(site, "ping") == [("success", f"job succeeded {words}")]
    at_end(site.world)


@pytest.mark.parametrize("tags", [None, {"at": "1"}])
def test_only_a_clean_success_ends_the_warning_and_an_edit_changes_no_history(site, tags):
    uid = put(site.world, "job", "@manually", tags=tags, **WARNS)
    run(site)
    site.edit(uid, warning_exit_codes=())
    assert {one.warning_code for one in site.records(uid)} == {24}
    run(site)
    assert (status_of(site, uid).status, status_of(site, uid).warning_code) == ("failed", 24)
    site.fails = lambda _host: 0
    run(site)
    assert (status_of(site, uid).reason(), status_of(site, uid).warning_code) == ("The last run succeeded.", None)


@pytest.mark.parametrize("tags", [None, {"both": "yes:2"}])
def test_a_later_clean_success_of_the_same_run_on_another_machine_hides_no_warning(site, tags):
    for host in site.world.hosts:
        host.crash()
        host.tags = {**host.tags, "both": "yes"}
        host.start()
    site.run(35)

    def code(host):
        site.lasts = 0.01 if host is site.worker else 1
        return 24 if host is site.worker else 0

    site.fails = code
    uid = put(site.world, "job", "@manually", tags=tags, **WARNS)
    run(site)
    assert {one.agent: one.warning_code for one in site.records(uid)} == {site.voter.name: None, site.worker.name: 24}
    assert status_of(site, uid).warning_code == 24
    assert sent(site, "plain") == [("success", f"job succeeded on {site.worker.name} with a warning (exit code 24)")]


def test_the_reason_names_the_warning_of_each_machine(site):
    site.fails = lambda host: 3 if host is site.worker else 24
    uid = put(site.world, "job", "@manually", warning_exit_codes=(3, 24))
    run(site)
    assert status_of(site, uid).reason() == (
        f"The last run succeeded with a warning (exit code 24) on {site.voter.name}, "
        f"and with a warning (exit code 3) on {site.worker.name}."
    )


@pytest.mark.slow
def test_a_warning_at_every_run_is_repeated_with_the_backoff_of_a_failure(site):
    """The alerts come after 0, 1, 5, 21 and 85 minutes. A success would cap the delay at 15 minutes."""
    put(site.world, "job", "0 */2 * * * *", tags=WORKERS, **WARNS)
    site.run(84 * 60)
    assert len(sent(site, "ops")) == 4
    assert len(sent(site, "plain")) == 42


def test_a_timeout_is_no_warning_whatever_the_exit_code(site):
    site.lasts = 60
    uid = put(site.world, "job", "@manually", tags=WORKERS, timeout_us=1_000_000, **WARNS)
    run_now(site.world, "job")
    assert site.world.run_until(lambda: site.worker.processes, 5)
    end = site.worker.launcher.end
    site.worker.launcher.end = lambda execution_id, *_: end(execution_id, 24, None)  # the command handles TERM
    site.run(5)
    assert [(one.status, one.exit_code, one.warning_code) for one in site.records(uid)] == [(Status.TIMEOUT, 24, None)]


def test_fail_on_output_fails_a_run_with_a_warning_code(site):
    site.world.conditions.output_problem = lambda: "the output has ERROR"
    uid = put(site.world, "job", "@manually", tags=WORKERS, fail_on_output="ERROR", **WARNS)
    run(site)
    assert [(one.status, one.exit_code, one.warning_code) for one in site.records(uid)] == [(Status.FAILED, 24, None)]
    assert [event for event, _ in sent(site, "ops")] == ["failure"]


def test_a_monitor_accepts_a_warning_code(site):
    ask(site.world, commands.PutJob(Job(name="job", schedule="@daily", executor="monitor", **WARNS)))
    uid = ask(site.world, commands.SetPingUrl("job", "hash")).view.uid
    for code in (23, 24):
        ask(site.world, commands.RecordPing("hash", commands.Ping("end", code)))
        site.run(2)
    assert [(one.status, one.warning_code) for one in site.records(uid)] == [
        (Status.FAILED, None),
        (Status.SUCCESS, 24),
    ]
    assert (status_of(site, uid).status, status_of(site, uid).warning_code) == ("ok", 24)
