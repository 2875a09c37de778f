"""Changes to standalone jobs and their machines, refused options, and malformed reports."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from meshcron.core import events
from meshcron.domain import commands
from meshcron.domain.constants import DAY_US, INDEFINITE_US, SECOND_US
from meshcron.domain.model import Job, Resource, Status, StoredSecret
from meshcron.domain.reasons import ALREADY_RUN, MISSED, NO_MATCH
from meshcron.domain.standalone import Counts
from meshcron.errors import Conflict, InvalidRequest
from meshcron.formats.messages import JobReports, LocalReports, Report, ResultItem, Standing
from tests.simulation.host import Host
from tests.simulation.scenes import ask, at_end, changed, led, put, run_now
from tests.simulation.standalone_scenes import EVERY_SECOND, WORKERS, Site, every, is_gapless

pytestmark = pytest.mark.usefixtures("prompt_recoveries")


def set_secret(site: Site, sealed: str) -> None:
    body = msgspec.json.encode(StoredSecret(sealed=sealed)).decode()
    site.do(commands.PutResource(Resource("secret", "TOKEN", body)))


def rows_with(host: Host, text: str) -> list[str]:
    """The tables of a machine's disk that contain a text."""
    return sorted(name for name, rows in host.disk.tables.items() if text in repr(rows))


# Edits


def test_an_edit_that_keeps_the_schedule_loses_no_tick() -> None:
    site = Site()
    uid = site.add()
    for at in range(12):
        site.edit(uid, command=f"version {at}")
        site.run(0.22)
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    site.check_complete(uid)


def test_an_offline_holder_switches_to_an_edited_schedule_when_it_reconnects() -> None:
    """The schedule of a standalone job is edited while its holder is cut off, so the holder keeps following the old
    schedule. After it reconnects, it does not catch up the new schedule's ticks for that period."""
    site = Site()
    uid = site.add(schedule=every(2), catch_up="all")
    site.cut_off(3)
    site.edit(uid, schedule="1-59/2 * * * * *")
    site.run(10)
    site.heal(8)
    ticks = site.ticks(uid)
    assert ticks == sorted(ticks)
    assert [tick % 2 for tick in ticks] == sorted(tick % 2 for tick in ticks)
    assert {tick % 2 for tick in ticks} == {0, 1}
    assert max(one.at - one.tick for one in site.starts) < 2
    site.finish(uid)
    site.check_counted(uid)


@pytest.mark.parametrize("is_off", [False, True])
def test_ticks_of_a_disabled_period_are_not_caught_up(is_off: bool) -> None:
    site = Site()
    uid = site.add(schedule=every(30))
    site.edit(uid, disabled=True)
    if is_off:
        site.worker.crash()
    tick = site.run_to(15, of=30)
    site.edit(uid, disabled=False)
    if is_off:
        site.worker.start()
    site.run(16)
    assert site.ticks(uid) == [tick + 30]


def test_renaming_a_standalone_job_keeps_its_ticks_and_unreported_runs() -> None:
    site = Site()
    uid = site.add()
    site.cut_off(3)
    site.do(commands.RenameJob("job", "other"))
    site.run(3)
    site.heal()
    assert [one.job.name for one in site.worker.agent.standalone.jobs()] == ["other"]
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    site.check_complete(uid)


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_new_job_inherits_nothing_from_a_deleted_job_of_the_same_name(is_cut_off: bool) -> None:
    site = Site()
    site.lasts = 2.5
    old = site.add()
    site.run(3)
    if is_cut_off:
        site.cut_off(1)
    site.do(commands.DeleteJob("job"))
    new = site.add(schedule="@yearly")
    site.run(8)
    site.heal(8)
    state = led(site.world).agent.state
    assert site.ticks(old)[-1] < site.now - 4
    assert site.records(old) == site.records(new) == []
    assert (list(state.holders.by_job), state.open, state.hidden, state.late) == ([new], {}, {}, {})
    assert list(site.worker.agent.standalone.holds) == [new]
    assert sorted(site.worker.disk.tables["standalone"]) == [f"job {new}", f"mark {new}"]
    at_end(site.world)


def added_again(second: int, lasts: float = 0.01, **new: Any) -> tuple[Site, int, int]:
    """While its machine is cut off, a job for second 20 is replaced by one for `second`. The machine restarts later."""
    site = Site()
    site.add_receiver()
    site.lasts = lasts
    site.run_to(0, of=60)
    old = site.add(schedule="20 * * * * *")
    site.cut_off(5)
    site.do(commands.DeleteJob("job"))
    uid = site.add(schedule=f"{second} * * * * *", **new)
    site.run(40)
    site.worker.crash()
    site.heal(0)
    site.worker.start()
    site.run(15)
    return site, old, uid


@pytest.mark.parametrize("standalone", [True, False])
@pytest.mark.parametrize("lasts", [0.01, 35, 300])
def test_a_deleted_and_recreated_job_does_not_repeat_a_tick(standalone: bool, lasts: float) -> None:
    site, old, new = added_again(20, lasts, standalone=standalone)
    assert (site.ticks(new), site.skips(new), site.notices()) == ([], [(ALREADY_RUN, 1)], [])
    site.run(30)
    assert site.ticks(new) == [site.ticks(old)[0] + 60]


@pytest.mark.parametrize("standalone", [True, False])
@pytest.mark.parametrize(("second", "name"), [(30, "job"), (20, "other")])
def test_a_new_job_with_another_name_or_schedule_than_a_deleted_job_catches_up_its_tick(
    standalone: bool, second: int, name: str
) -> None:
    """While a holder is cut off, its job is deleted and a different job is added. The holder keeps running the deleted
    job. When it returns, it still catches up the tick of the new job."""
    site, _, new = added_again(second, standalone=standalone, name=name)
    assert ([tick % 60 for tick in site.ticks(new)], site.skips(new)) == ([second], [])


def test_a_recreated_standalone_job_repeats_no_tick_if_its_holder_restarts_during_the_change() -> None:
    site = Site()
    site.run_to(0, of=60)
    site.lasts = 300
    old = site.add(schedule="20 * * * * *")
    site.cut_off(5)
    site.do(commands.DeleteJob("job"))
    new = site.add(schedule="20 * * * * *")
    site.run(30)
    site.world.hold = lambda _source, _target, message: isinstance(message, Standing) and bool(message.definitions)
    site.heal(5)
    assert [(uid, hold.definition) for uid, hold in site.worker.agent.standalone.holds.items()] == [(old, None)]
    site.worker.crash()
    site.world.hold = None
    site.worker.start()
    site.run(15)
    assert (site.ticks(new), site.skips(new)) == ([], [(ALREADY_RUN, 1)])


def test_switching_the_standalone_option_on_and_off_neither_loses_nor_repeats_a_tick() -> None:
    site = Site()
    uid = site.add()
    for at in range(6):
        site.run(at * 0.9)
        site.edit(uid, standalone=bool(at % 2))
    site.run(5)
    site.finish(uid)
    assert is_gapless(sorted(site.ticks(uid)))
    site.check_complete(uid)


# Secrets


def test_changed_secret_reaches_the_machine() -> None:
    site = Site()
    set_secret(site, "first-value")
    uid = site.add(secrets={"TOKEN": "variable"})
    site.cut_off(2)
    set_secret(site, "second-value")
    site.power_cycle(0)
    site.run(10)
    hold = site.worker.agent.standalone.holds[uid]
    assert [one.sealed for one in hold.spec.secrets] == ["first-value"]
    site.heal()
    assert [one.sealed for one in hold.spec.secrets] == ["second-value"]
    assert rows_with(site.worker, "first-value") == []


@pytest.mark.parametrize("lasts", [0.01, 3])
@pytest.mark.parametrize("how", ["delete", "move", "tag", "leave", "remove"])
def test_secret_is_erased_when_the_job_leaves_the_machine(how: str, lasts: float) -> None:
    site = Site()
    site.lasts = lasts
    set_secret(site, "the-value")
    uid = site.add(secrets={"TOKEN": "variable"})
    site.run_to(1.5)
    assert rows_with(site.worker, "the-value") == ["specs", "standalone"]
    if how == "move":
        site.edit(uid, tags={"at": "0"})
    elif how == "remove":
        site.cut_off(5)
        site.do(commands.RemoveMember("host1"))
        site.run(3)
    else:
        changes = {
            "delete": commands.DeleteJob("job"),
            "tag": commands.AssignTags("host1", {"role": "none"}),
            "leave": commands.RemoveMember("host1"),
        }
        site.do(changes[how])
    site.heal(20)
    assert rows_with(site.worker, "the-value") == []


# Machines


def test_job_without_a_matching_machine_is_skipped_until_one_joins() -> None:
    site = Site()
    site.add_receiver()
    uid = site.add(tags={"role": "nas"}, catch_up="all")
    site.run(4)
    assert {reason for reason, _ in site.skips(uid)} == {NO_MATCH}
    assert site.notices() == [("missed", "")]
    site.world.add({"role": "nas"}, can_vote=False).start()
    site.run(6)
    site.finish(uid)
    assert site.ticks(uid)[0] * SECOND_US > site.records(uid, Status.SKIPPED)[-1].scheduled_wall_us
    assert is_gapless(site.ticks(uid))
    site.check_complete(uid)


def test_a_standalone_job_starts_on_a_new_machine_only_after_the_old_machine_has_stopped_it() -> None:
    """A standalone job selects its machine by a tag. The tag is moved to another machine while the first is
    unreachable. The new machine waits until the first is back, and a notification explains the delay."""
    site = Site(workers=2)
    site.add_receiver()
    site.do(commands.AssignTags("host2", {"backup": "yes"}))
    uid = site.add(tags={"backup": "yes"}, start_deadline_us=10 * SECOND_US)
    site.cut_off(3)
    site.do(commands.AssignTags("host2", {"backup": None}))
    site.do(commands.AssignTags("host1", {"backup": "yes"}))
    site.run(35)
    assert sorted(site.holders(uid)) == [("host1", "waiting"), ("host2", "leaving")]
    reasons = {notice.reason for message in site.world.notified for notice in message.notices}
    assert "no report from host2; it may have run" in reasons
    site.heal(8)
    assert site.holders(uid) == [("host1", "active")]
    site.finish(uid)
    old, new = site.ticks(uid, site.worker), site.ticks(uid, site.workers[0])
    assert is_gapless(old)
    assert is_gapless(new)
    assert 0 < new[0] - old[-1] <= 2
    site.check_complete(uid)


def test_a_holder_stops_running_a_standalone_job_when_its_tags_no_longer_match() -> None:
    site = Site()
    uid = site.add()
    site.run_to(2.5)
    site.worker.tags = {"role": "other"}
    site.power_cycle(0)
    site.run(3)
    count = len(site.starts)
    site.run(10)
    assert (len(site.starts), site.holders(uid), site.worker.agent.standalone.holds) == (count, [], {})
    site.check_counted(uid)


def test_a_holder_reports_all_its_standalone_runs_before_it_leaves_the_cluster() -> None:
    site = Site(workers=2)
    site.lasts = 2.5
    uid = site.add()
    site.run(3)
    site.do(commands.RemoveMember("host2"))
    site.run(8)
    assert site.holders(uid) == [("host1", "active")]
    assert len(led(site.world).agent.state.members) == 2
    site.finish(uid)
    site.check_complete(uid)


def test_removing_an_offline_holder_records_all_its_unreported_ticks_as_lost() -> None:
    """The holder may have run its standalone job while it was offline. One `lost` record covers that whole period."""
    site = Site(workers=2)
    uid = site.add()
    last = site.run_to(0.7, of=2)
    site.worker.crash()
    site.run(10)
    site.do(commands.RemoveMember("host2"))
    site.run(3)
    (lost,) = site.records(uid, Status.LOST)
    assert (lost.agent, lost.scheduled_wall_us) == ("host2", (last + 1) * SECOND_US)
    assert last + 10 <= lost.until_wall_us / SECOND_US <= site.now
    assert is_gapless(site.ticks(uid, site.workers[0]))


# What is refused

REFUSED: list[dict[str, Any]] = [
    {"tags": {"role": "worker:1"}},
    {"lock": "db"},
    {"parent_jobs": ("parent",)},
    {"needs": ("host0",)},
    {"wake": True},
    {"max_parallel": 1},
    {"reboots": True},
    {"only_if": "true"},
    {"concurrency": "queue"},
    {"concurrency": "replace"},
    {"on_lost": "rerun"},
    {"retry_on": "other"},
    {"ephemeral": True},
    {"schedule": "@reboot"},
]


def test_standalone_jobs_refuse_options_that_need_the_cluster() -> None:
    site = Site()
    put(site.world, "parent", "@manually")
    uid = site.add(schedule="@yearly")
    responses = [site.try_edit(uid, **options) for options in REFUSED]
    assert [type(one) for one in responses] == [InvalidRequest] * len(REFUSED)
    assert all("standalone" in str(one) for one in responses)
    assert site.job(uid).revision == uid


def test_standalone_jobs_are_limited_in_number_and_size() -> None:
    site = Site()
    with changed("meshcron.core.leader.standalone.edits.JOBS_MAX", 2):
        uids = [site.add(name, "@yearly") for name in ("one", "two")]
        third = Job(name="three", schedule=EVERY_SECOND, command="true", standalone=True, tags=WORKERS)
        assert isinstance(ask(site.world, commands.PutJob(third)), Conflict)
        site.edit(uids[0], command="changed")
    secrets = {f"S{at}": "file" for at in range(6)}
    for name in secrets:
        body = msgspec.json.encode(StoredSecret(sealed="x" * 60_000)).decode()
        site.do(commands.PutResource(Resource("secret", name, body)))
    assert "too large" in str(site.try_edit(uids[0], secrets=secrets))
    for uid in uids:
        site.edit(uid, secrets=dict(list(secrets.items())[:5]))
    site.run(2)
    assert [len(hold.spec.secrets) for hold in site.worker.agent.standalone.holds.values()] == [5, 5]


# Malformed reports


def odd_reports(foreign_id: str) -> list[Report]:
    result = ResultItem(execution_id=foreign_id, kind="ended", success=True)
    most = 1 << 60
    return [
        Report("ended", result=result),
        Report("ended", run=1),
        Report("started", run=2, revision=most, result=result),
        Report("ended", run=3, result=ResultItem(execution_id=foreign_id, kind="skipped", reason="x" * 5000)),
        Report("started", run=4, revision=most, started_wall_us=1),
        Report("skipped", tick_wall_us=most, until_wall_us=1, count=1 << 40),
        Report("position", cursor_wall_us=most, counts=Counts(1 << 40, 1 << 40, 1 << 40), merged=(most, 0)),
        Report("received"),
        Report("released", cursor_wall_us=most),
    ]


@pytest.mark.parametrize("about", ["own", "foreign", "ordinary", "unknown"])
def test_malformed_reports_from_a_holder_cannot_change_the_run_records_of_other_machines(about: str) -> None:
    site = Site(workers=2)
    site.lasts = 1000
    own = site.add("own", "@yearly")
    foreign = site.add("foreign", every(10), tags={"at": "1"}, concurrency="forbid")
    ordinary = put(site.world, "ordinary", "@manually", tags={"at": "2"})
    run_now(site.world, "ordinary")
    site.run_to(1, of=10)
    state = site.voter.agent.state
    uid = {"own": own, "foreign": foreign, "ordinary": ordinary, "unknown": 1 << 70}[about]
    grant = next((one.grant for one in state.holders.of(uid)), 0)

    def others() -> object:
        jobs = [
            (site.records(one), site.job(one).success_count, site.job(one).error_count) for one in (foreign, ordinary)
        ]
        return jobs, state.holders.of(foreign), [one for one in state.holders.of(own) if one.name == "host1"]

    before = others()
    assert len(state.open) == 2
    reports = [report for id_ in sorted(state.open) for report in odd_reports(id_)[:-1]] + odd_reports("")[-1:]
    for at, report in enumerate(reports):
        some = JobReports(uid, grant, (msgspec.structs.replace(report, number=(1 << 59) + at),), -1)
        site.voter.give(events.MessageReceived(site.worker.node_id, LocalReports(0, (some,), wanted=(uid,))))
        site.run(0.05)
    assert others() == before
    assert foreign not in site.worker.agent.standalone.holds
    assert bool(site.records(own)) == (about == "own")


def test_a_standalone_job_keeps_running_after_a_fast_leader_clock_is_corrected() -> None:
    """A job is made standalone while the leader's clock is a year ahead. The clock is then corrected. The job must run
    at its next tick, and not wait for a year."""
    site = Site()
    uid = put(site.world, "job", "0,10,20,30,40,50 0-59 0-23 * * *", tags=WORKERS)
    site.voter.turn_clock(365 * DAY_US)
    site.run(15)
    site.edit(uid, standalone=True)
    site.voter.turn_clock(-365 * DAY_US)
    site.run(15)
    site.starts.clear()
    site.run(30)
    assert len(site.ticks(uid)) == 3


def test_a_new_holder_with_a_slow_clock_repeats_no_tick_of_the_old_holder() -> None:
    """A job's holder is cut off and keeps running the job, without the leader's knowledge. The job is then moved to a
    machine whose clock is 30 s behind. That machine starts only ticks after the old holder's last one."""
    site = Site(workers=2)
    uid = site.add(tags={"at": "2"})
    site.run(2)
    site.cut_off()
    site.edit(uid, standalone=False)
    site.run(6)
    site.edit(uid, standalone=True, tags={"at": "1"})
    site.workers[0].turn_clock(-30 * SECOND_US)
    site.heal(45)
    assert site.ticks(uid, site.workers[0])[0] > site.ticks(uid, site.worker)[-1]


def test_a_moved_standalone_job_repeats_no_tick_if_the_clock_of_its_old_machine_went_back() -> None:
    site = Site(workers=2)
    uid = site.add(tags={"at": "2"})
    site.run(2)
    site.cut_off()
    site.edit(uid, standalone=False)
    site.edit(uid, standalone=True, tags={"at": "1"})
    site.run(6)
    site.worker.turn_clock(-3_600 * SECOND_US)
    site.heal(20)
    assert site.ticks(uid, site.workers[0])[0] > max(site.ticks(uid, site.worker))


def test_making_a_job_standalone_repeats_no_tick_after_the_leader_clock_went_back() -> None:
    """A job runs, and then the leader's clock goes back three days. The job is made standalone, so its last tick seems
    to lie after that change. Its machine must not run that tick again."""
    site = Site()
    uid = put(site.world, "job", "0 0-59 0-23 * * *", tags=WORKERS)
    tick = site.run_to(15, of=60)
    site.voter.turn_clock(-3 * DAY_US)
    site.run(10)
    site.edit(uid, standalone=True)
    site.run(45)
    assert [one for one in site.ticks(uid) if one >= tick] == [tick, tick + 60]


def test_removing_a_machine_loses_no_run_of_a_paused_job() -> None:
    site = Site()
    uid = site.add(paused_until=INDEFINITE_US)
    site.cut_off(10)
    site.do(commands.RemoveMember(site.worker.name))
    site.run(5)
    assert (site.holders(uid), site.records(uid, Status.LOST)) == ([], [])


@pytest.mark.parametrize("change", [{"standalone": False}, {"tags": {"at": "2"}}], ids=["to the leader", "to another"])
def test_moving_a_standalone_job_repeats_no_tick_when_the_leader_clock_is_behind(
    change: dict[str, Any],
) -> None:
    site = Site(workers=2)
    uid = site.add(schedule="0 0-59 0-23 * * *", tags={"at": "1"})
    site.voter.turn_clock(-3 * DAY_US)
    site.run(10)
    tick = site.run_to(15, of=60)
    site.edit(uid, **change)
    site.run(2)
    site.voter.turn_clock(3 * DAY_US)
    site.run(50)
    assert [one for one in site.ticks(uid) if one >= tick] == [tick, tick + 60]


def test_ticks_that_a_holder_has_missed_before_an_edit_of_the_schedule_are_not_caught_up() -> None:
    """The holder still waits for the cluster after a power cut when it gets the new schedule."""
    site = Site()
    uid = site.add(schedule=every(30), catch_up="all")
    missed = site.run_to(5, of=30) + 30
    site.worker.crash()
    site.run(30)
    site.edit(uid, schedule="20 * * * * *")
    site.power_cycle(1)
    site.run(8)
    assert missed not in site.ticks(uid)
    [skipped] = site.records(uid, Status.SKIPPED)
    assert (skipped.scheduled_wall_us, skipped.reason) == (missed * SECOND_US, MISSED)


def test_the_old_success_of_a_run_that_was_lost_starts_its_child_once() -> None:
    site = Site()
    site.lasts = 3
    uid = site.add(schedule="0 */5 * * * *", start_deadline_us=10 * SECOND_US)
    child = put(site.world, "child", "@manually", parent_jobs=("job",), tags={"at": "0"})
    site.run_to(1, of=300)
    site.cut_off(40)
    assert [record.status for record in site.records(uid)] == [Status.LOST]
    site.heal(8)
    assert [record.status for record in site.records(uid)] == [Status.SUCCESS]
    assert len(site.ticks(child)) == 1
