"""Tests that due work is done once, where and when its user wants it, or somebody is notified. See outcomes/."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from meshcron.core.leader.scheduling.pairing import Pairing
from meshcron.core.parents import Parents
from meshcron.domain.constants import SECOND_US
from tests.simulation.options import OPTIONS
from tests.simulation.outcomes.bodies import job_body
from tests.simulation.outcomes.check.exceptions import EXCEPTIONS
from tests.simulation.outcomes.check.judging import judge
from tests.simulation.outcomes.cluster_player import FAULTS, ClusterPlayer
from tests.simulation.outcomes.generator import story_of
from tests.simulation.outcomes.mistakes import MISTAKES
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.record import Record
from tests.simulation.outcomes.seeds import failure_of, report, violations
from tests.simulation.outcomes.shrinking import shrunk
from tests.simulation.outcomes.story import Story, parse
from tests.simulation.outcomes.typos import typos
from tests.simulation.replay import replayed

ROOT = Path(__file__).parents[2]

STORIES = Path(__file__).parent / "outcomes" / "stories"
STORED = sorted(STORIES.iterdir())

SEEDS = 60
"""The nightly workflow plays more."""

QUICK_SEEDS = 4
"""The others have the marker `slow`."""


@pytest.mark.parametrize(
    "seed", [pytest.param(one, marks=[pytest.mark.slow] * (one >= QUICK_SEEDS)) for one in range(SEEDS)]
)
def test_a_random_story_has_the_outcome_that_its_user_expects(seed):
    with replayed(seed, f"scripts/seeds --stories 1 {seed}"):
        failure = failure_of(seed)
        assert not failure, f"\n{failure}"


@pytest.mark.slow
@pytest.mark.parametrize("path", STORED, ids=lambda path: path.stem)
def test_a_stored_story_has_the_outcome_that_its_user_expects(path):
    story = parse(path.read_text())
    assert typos(story) == []
    assert not violations(story), f"\n{report(story)}"


def test_a_typo_in_a_stored_story_is_found():
    story = parse("machine web role=web wroker\njob a second=5 retrys=1 on=wbe\n23:58:05 fail b\n00:59:05 fail a")
    assert typos(story) == ["wroker", "retrys", "wbe", "b", "00:59:05 fail a"]


def test_each_field_that_affects_scheduling_is_in_a_story_of_ci():
    bodies = [job_body(*job) for seed in range(SEEDS) for job in story_of(seed).jobs.items()]
    assert OPTIONS.keys() - {key for body in bodies for key in body} == set()


def test_each_step_is_in_a_story_of_ci():
    methods = {name for name in dir(ClusterPlayer) if not name.startswith("_")} - {"play", "close"}
    assert {step.action for seed in range(SEEDS) for step in story_of(seed).steps} == methods | set(FAULTS)


def test_the_stories_of_ci_have_one_to_five_machines_or_a_room():
    assert {len(story_of(seed).machines) for seed in range(SEEDS) if seed % 4} == {1, 2, 3, 4, 5, 9}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_still_finds_the_line_that_it_changes(name):
    path, old, _ = MISTAKES[name]
    assert (ROOT / "meshcron" / "core" / path).read_text().count(old) == 1


def test_the_check_imports_nothing_from_meshcron():
    paths = ROOT.glob("tests/simulation/outcomes/check/**/*.py")
    modules = ", ".join(".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths)
    code = f"import sys, {modules}; print(*(name for name in sys.modules if name.startswith('meshcron')))"
    assert subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True).split() == []


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_the_manual_has_the_sentence_that_an_exception_cites(name):
    page, sentence = EXCEPTIONS[name]
    assert len(sentence.split()) >= 5
    assert sentence in " ".join((ROOT / "docs" / page).read_text().split())


def test_a_story_is_the_same_after_it_was_stored_as_text():
    for seed in range(SEEDS):
        assert parse(str(story_of(seed))) == story_of(seed)


def test_a_story_is_shrunk_to_the_jobs_options_and_steps_that_its_failure_needs():
    story = parse(
        """
        job a second=10 lock=db lasts=15
        job child parents=a concurrency=forbid
        23:58:05 fail child
        23:58:20 pause a 30
        23:59:00 crash 10
        """
    )
    smallest = shrunk(story, lambda one: "lock=db" in str(one) and "pause" in str(one))
    assert str(smallest) == "job a second=10 lock=db\n23:58:20 pause a 30"


def test_a_cluster_story_is_shrunk_to_the_machines_that_it_needs():
    story = parse(
        """
        machine web1 role=web
        machine web2 role=web
        machine nas role=db
        job a second=10 needs=nas
        23:58:11 crash 20 web2
        """
    )
    smallest = shrunk(story, lambda one: "needs=nas" in str(one))
    assert str(smallest) == "machine nas role=db\njob a second=10 needs=nas"


# The check must notice a wrong outcome. Each function falsifies the record of this story.

CORRECT = """
job a second=10
job b second=30
job child parents=a,b
job once at=23:58:20
23:58:05 move once 23:58:40
00:01:20 fail b
"""


@pytest.fixture(scope="module")
def correct() -> Record:
    record = play(parse(CORRECT))
    assert judge(record).violations == []
    return record


def processes(record, job):
    return [one for one in record.processes if one.job == job]


def with_variables(process, **variables):
    return replace(process, variables=process.variables | {f"MESHCRON_{key}": text for key, text in variables.items()})


def with_process(record, old, *new):
    kept = [one for one in record.processes if one is not old]
    return replace(record, processes=sorted([*kept, *new], key=lambda one: one.at))


def drop_a_scheduled_run(record):
    return with_process(record, processes(record, "a")[-1])


def drop_a_child_run(record):
    return with_process(record, processes(record, "child")[1])


def drop_the_notification(record):
    return replace(record, notifications=[])


def double_a_run(record):
    return with_process(record, None, with_variables(processes(record, "once")[0], RUN="another"))


def use_the_date_in_utc(record):
    process = processes(record, "a")[0]
    return with_process(record, process, with_variables(process, LOGICAL_DATE="2027-01-16"))


def pair_with_the_previous_round(record):
    process = processes(record, "child")[1]
    return with_process(record, process, with_variables(process, PARENT_RUN=processes(record, "b")[0].run))


def run_the_old_time_too(record):
    old = with_variables(processes(record, "once")[0], RUN="old", LOGICAL_TIME="2027-01-15T23:58:20-05:00")
    return with_process(record, None, old)


def hide_the_failure(record):
    return replace(record, statuses=[replace(one, needs_attention=False) for one in record.statuses])


def alert_of_a_success(record):
    return replace(record, notifications=[*record.notifications, replace(record.notifications[0], job="a")])


@pytest.mark.parametrize(
    ("falsify", "rule", "job"),
    [
        (drop_a_scheduled_run, "never", "a"),
        (drop_a_child_run, "never", "child"),
        (drop_the_notification, "never", "b"),
        (double_a_run, "twice", "once"),
        (use_the_date_in_utc, "date", "a"),
        (pair_with_the_previous_round, "mixed", "child"),
        (run_the_old_time_too, "unwanted", "once"),
        (hide_the_failure, "green", "b"),
        (alert_of_a_success, "false alert", "a"),
    ],
)
def test_the_check_notices_a_wrong_outcome(correct, falsify, rule, job):
    assert {(one.rule, one.job) for one in judge(falsify(correct)).violations} == {(rule, job)}


PARENTS = "job a second=10\njob b second=22\njob child parents=a,b"


@pytest.mark.parametrize("machines", ["", "machine web role=web"], ids=["alone", "cluster"])
@pytest.mark.parametrize(
    "steps", ["23:58:00 slow a 80", "23:58:00 disable child\n23:58:17 enable child"], ids=["late", "enabled between"]
)
def test_a_late_parent_or_a_child_that_is_enabled_between_its_parents_shifts_no_round(machines, steps):
    story = parse(f"{machines}\n{PARENTS}\n{steps}")
    assert violations(story) == []


def stored(name: str) -> Story:
    return parse((STORIES / f"{name}.txt").read_text())


def broken_rules(record: Record) -> set[tuple[str, str]]:
    return {(one.rule, one.job) for one in judge(record).violations}


@pytest.mark.parametrize("machines", ["", "machine web role=web"], ids=["alone", "cluster"])
@pytest.mark.parametrize("step", ["fail a", "slow a 20"])
def test_the_check_notices_a_child_that_ignores_the_newer_run_of_a_parent(monkeypatch, machines, step):
    jobs = "job a second=10\njob b second=35\njob child parents=a,b"
    story = parse(f"{machines}\n{jobs}\n23:58:20 {step}\n23:58:22 run a")
    assert violations(story) == []
    monkeypatch.setattr(Pairing, "_is_outdated", lambda *_: False)
    assert ("outdated", "child") in broken_rules(play(story))


# A manual run that counts for the next time


@pytest.mark.parametrize(("suffix", "rule"), [("", "never"), ("-in-a-cluster", "dropped")], ids=["alone", "cluster"])
def test_the_check_notices_a_manual_run_that_does_not_count_for_the_next_time(monkeypatch, suffix, rule):
    monkeypatch.setattr(Parents, "_displaced_tick_us", lambda *_: None)
    assert broken_rules(play(stored(f"manual-run-counts-for-the-next-time{suffix}"))) == {(rule, "child")}


@pytest.mark.parametrize(("suffix", "rule"), [("", "date"), ("-in-a-cluster", "mixed")], ids=["alone", "cluster"])
def test_the_check_notices_a_manual_run_that_does_not_complete_the_round_before(monkeypatch, suffix, rule):
    possible_rounds = Pairing._possible_rounds
    monkeypatch.setattr(Pairing, "_possible_rounds", lambda *arguments: possible_rounds(*arguments)[::-1])
    assert (rule, "child") in broken_rules(play(stored(f"manual-run-completes-the-round-before{suffix}")))


@pytest.mark.parametrize("suffix", ["", "-in-a-cluster"], ids=["alone", "cluster"])
def test_a_manual_run_counts_for_the_next_time_only_with_forbid_and_without_jitter(suffix):
    record = play(stored(f"manual-run-counts-for-the-next-time{suffix}"))
    assert broken_rules(record) == set()
    for change in ({"concurrency": "queue"}, {"jitter": 1}, {"standalone": True}):
        requests = [
            replace(one, options=one.options | change) if (one.action, one.job) == ("add", "a") else one
            for one in record.requests
        ]
        assert ("mixed", "child") in broken_rules(replace(record, requests=requests)), change


@pytest.mark.parametrize("machines", ["", "machine web role=web"], ids=["alone", "cluster"])
def test_a_manual_run_that_ends_just_after_the_next_time_may_count_for_it_or_not(monkeypatch, machines):
    jobs = "job a second=10 concurrency=forbid\njob b second=22\njob child parents=a,b"
    story = parse(f"{machines}\n{jobs}\n23:58:55 slow a 15\n23:58:56 run a")
    counted = play(story)
    monkeypatch.setattr(Parents, "_displaced_tick_us", lambda *_: None)
    not_counted = play(story)
    assert len(processes(counted, "child")) == len(processes(not_counted, "child")) + 1
    assert broken_rules(counted) == broken_rules(not_counted) == set()


# A manual run that waits for unheard machines

UNHEARD = "manual-run-waits-for-an-unheard-machine"


def test_the_check_notices_a_manual_run_that_waits_longer_than_3_seconds(monkeypatch):
    monkeypatch.setattr("meshcron.core.leader.calls.HEARING_MAX_US", 4 * SECOND_US)
    assert broken_rules(play(stored(UNHEARD))) == {("date", "child")}


def test_a_manual_run_may_wait_only_just_after_a_restart_and_for_an_absent_machine():
    record = play(stored(UNHEARD))
    assert broken_rules(record) == set()

    without_restart = [one for one in record.outages if one.kind != "off"]
    without_election = [one for one in record.outages if one.kind != "without a leader"]
    without_absence = [one for one in record.outages if one.kind != "asleep"]
    earlier_restart = [replace(one, until=one.until - 10) if one.kind == "off" else one for one in record.outages]
    for outages in (without_restart, without_election, without_absence, earlier_restart):
        assert ("date", "child") in broken_rules(replace(record, outages=outages)), outages


# A lost run whose rerun waits for a condition

LOST_PARENT = """
machine server role=db
machine nas role=web
job a at=23:58:10 on=nas on_lost=rerun lasts=20 needs=server
job child parents=a on=server
"""


@pytest.mark.parametrize(
    "steps",
    ["23:58:15 partition 13 nas", "23:58:15 partition 50 nas\n23:58:20 pause a 80", "23:58:15 partition 25 nas"],
    ids=["no rerun", "rerun is cancelled", "run recovers"],
)
def test_the_check_notices_an_omitted_child_of_a_late_success(steps):
    record = play(parse(LOST_PARENT + steps))
    assert broken_rules(record) == set()
    [child] = processes(record, "child")
    assert broken_rules(with_process(record, child)) == {("dropped", "child")}


@pytest.mark.parametrize("name", ["rerun-is-given-up-before-a-late-success", "rerun-waits-at-a-late-success"])
def test_a_late_success_starts_the_child_although_its_rerun_waits_or_was_given_up(name):
    record = play(stored(name))
    assert broken_rules(record) == set()
    child = processes(record, "child")[0]
    assert {job for _, job in broken_rules(with_process(record, child))} == {"child"}
