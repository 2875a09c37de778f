"""A manual run with other variables stands for none of the runs of its job."""

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.notices import Receiver
from meshcron.domain.reasons import CUSTOM_PARENT
from meshcron.domain.run_marks import is_backfill_run, is_custom_run
from meshcron.domain.run_variables import time_of, time_variable
from meshcron.text.times import instant_text
from tests.simulation.backfill_seeds import checking_backfills
from tests.simulation.scenes import add_receiver, ask, changed
from tests.simulation.standalone_scenes import Site, every
from tests.simulation.test_backfills import add, as_of, results, run, sent, status

pytestmark = pytest.mark.usefixtures("prompt_recoveries")

YEARLY = "0 0 0 1 7 *"
SUCCESS, FAILED, SKIPPED = Status.SUCCESS, Status.FAILED, Status.SKIPPED


@pytest.fixture
def site():
    with checking_backfills():
        yield Site()


def dry_run(site, name="job", *, code=0, seconds=2, env=None):
    site.fails = lambda _host: code
    run_id = ask(site.world, commands.RunJob(name, env or {"DRY_RUN": "1"})).run_id
    site.run(seconds)
    return run_id


@pytest.mark.parametrize(
    ("options", "is_custom"),
    [
        ({"schedule": YEARLY}, True),
        ({"schedule": "@reboot"}, True),
        ({"parent_jobs": ("parent",)}, True),
        ({"schedule": YEARLY, "env": {"DRY_RUN": "0"}}, True),
        ({"schedule": YEARLY, "env": {"DRY_RUN": "1", "OTHER": "2"}}, False),
        ({"schedule": "@manually"}, False),
    ],
)
def test_a_run_with_other_variables_resolves_no_failure(site, options, is_custom):
    add(site, "parent")
    uid = add(site, **options)
    run(site, code=1)
    assert is_custom_run(dry_run(site)) == is_custom
    assert (status(site, uid) == "failed") == is_custom


def test_a_custom_run_for_the_time_of_a_failure_does_not_resolve_it(site):
    uid = add(site, schedule=YEARLY)
    run(site, code=1)
    assert is_custom_run(as_of(site, time_of(site.records(uid)[0]), DRY_RUN="1"))
    assert status(site, uid) == "failed"


def test_a_custom_run_sends_no_ping_and_its_failure_one_notice(site):
    uid = add(site, schedule=YEARLY)
    run(site)
    site.add_receiver()
    add_receiver(site.world, "ping", Receiver(kind="ping", to="http://localhost/"))
    dry_run(site, code=1)
    dry_run(site, seconds=62)
    assert (sent(site, "ping"), status(site, uid)) == ([], "ok")
    assert [headline.partition(" on ")[0] for headline in sent(site, "ops")] == ["A custom run of job failed"]


@pytest.mark.parametrize("options", [{}, {"standalone": True}], ids=" ".join)
def test_a_scheduled_run_waits_for_a_custom_run_despite_forbid(site, options):
    uid = add(site, schedule=every(20), concurrency="forbid", **options)
    site.run_to(15, of=20)
    site.lasts = 8
    dry_run(site)
    site.lasts = 0.5
    site.run(12)
    assert results(site, uid)[-2:] == [(True, SUCCESS), (False, SUCCESS)]
    assert not site.skips(uid)


def test_a_custom_run_leaves_an_ephemeral_job_for_its_time(site):
    uid = add(site, schedule=f"@at {instant_text((int(site.now) + 20) * SECOND_US)}", ephemeral=True)
    dry_run(site)
    assert results(site, uid) == [(True, SUCCESS)]
    assert site.job(uid).next_wall_us


def test_a_custom_run_starts_a_child_with_one_parent_but_none_with_several(site):
    add(site, schedule=YEARLY)
    add(site, "other", schedule=YEARLY)
    single, joined = add(site, "single", parent_jobs=("job",)), add(site, "joined", parent_jobs=("job", "other"))
    last = add(site, "last", parent_jobs=("joined",))
    run(site, "other")
    dry_run(site)
    assert [is_custom_run(record.run_id) for record in site.records(single, SUCCESS)] == [True]
    assert [record.reason for uid in (joined, last) for record in site.records(uid)] == [CUSTOM_PARENT] * 2
    run(site)
    assert results(site, joined) == [(True, SKIPPED), (False, SUCCESS)]


def test_an_open_custom_run_does_not_hold_up_a_round(site):
    add(site, schedule=YEARLY)
    add(site, "other", schedule=YEARLY)
    joined = add(site, "joined", parent_jobs=("job", "other"))
    run(site)
    site.lasts = 30
    dry_run(site)
    site.lasts = 0.5
    run(site, "other", seconds=4)
    assert results(site, joined) == [(False, SUCCESS)]


def test_an_open_custom_run_makes_no_repeat_a_backfill_and_can_be_killed(site):
    uid = add(site, schedule=YEARLY)
    run(site)
    site.lasts = 30
    dry_run(site)
    assert not is_backfill_run(as_of(site, time_of(site.records(uid)[0])))
    site.do(commands.StopJob("job"))
    site.run(3)
    assert not site.job(uid).open_ids


@pytest.mark.parametrize(("schedule", "is_custom"), [("@manually", False), (YEARLY, True)])
def test_the_repeat_of_a_child_is_custom_only_if_its_run_was(site, schedule, is_custom):
    add(site, schedule=schedule)
    child = add(site, "child", parent_jobs=("job",), parameters=("DRY_RUN",), inherit_parameters=True)
    dry_run(site, seconds=4)
    [record] = site.records(child)
    assert is_custom_run(dry_run(site, "child", env=record.env | time_variable(time_of(record)))) == is_custom


def test_no_run_is_custom_beside_an_agent_of_the_last_release(site):
    add(site, schedule=YEARLY)
    with changed("meshcron.core.catalog.state.state.State.has_new_rules", False):
        assert not is_backfill_run(dry_run(site))
