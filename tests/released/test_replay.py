"""An agent may find any part of an old log unapplied, and applies it with today's rules.

The tests compare such a replica with one that the release had brought to the same entry.
"""

from __future__ import annotations

import random
from collections import Counter

import pytest

from meshcron.core.lineage import needs_old_rules
from meshcron.domain.reasons import SEVERAL_PARENTS
from meshcron.formats.protocol import is_outdated, protocol_of
from tests.released.replay import Replica, recorded_logs
from tests.released.versions import recorded_versions
from tests.selection import in_ci

each_version = pytest.mark.parametrize("version", recorded_versions())


def definitions(replica):
    state = replica.state
    jobs = {uid: (job.job, job.revision) for uid, job in state.jobs.items()}
    return jobs, state.members, state.token_map, state.resources, state.paused, state.paused_parts


def identity(run):
    return run.uid, run.run_id, run.node_id, run.attempt


def started(replica):
    return {(*identity(run), run.started_wall_us) for run in replica.disk.executions.values() if run.started_wall_us}


def unfinished(replica):
    """The runs that may yet start. The ID of a child's run depends on which parent has completed its round."""
    state = replica.state
    joined = {uid for uid, job in state.jobs.items() if job.job.has_several_parents}
    runs = map(identity, (*state.open.values(), *state.waiting.values()))
    return Counter((uid, "" if uid in joined else run_id, *rest) for uid, run_id, *rest in runs)


def held_back(replica, recorded):
    """The runs of children that the release had due, while today's rules keep the results of their parents, and wait
    for a parent's newer run."""
    state = replica.state

    def awaits_a_parent(uid):
        parents = map(state.named, state.jobs[uid].job.parent_jobs)
        return uid in state.joins and state.joins[uid].runs and any(any(state.unfinished(job)) for job in parents)

    missing = unfinished(recorded) - unfinished(replica)
    return Counter({run: count for run, count in missing.items() if run[1:3] == ("", "") and awaits_a_parent(run[0])})


class Cuts:
    """The checks of one log. A cut or an end is the number of entries before it."""

    def __init__(self, log):
        self.log = log
        self.disks = list(log.disks())
        self.last = len(log.entries)
        metas = ({key: row.value for key, row in disk.tables["meta"].items()} for disk in self.disks[:-1])
        self.outdated = [cut for cut, meta in enumerate(metas) if is_outdated(protocol_of(meta))]
        """The cuts after which an entry of an old protocol follows."""

    def check(self, cut, ends):
        """Apply the tail from `cut` on, and compare at each end what a new leader would find."""
        replica = Replica(self.disks[cut])
        for end, entry in enumerate(self.log.entries[cut : max(ends)], cut + 1):
            rows = replica.apply(entry)
            where = f"the entries {cut + 1} to {end} of {self.log.name}"
            if end == cut + 1 and not needs_old_rules(entry):  # it leaves no mark, so no snapshot would correct it
                assert sorted(map(repr, rows)) == sorted(map(repr, self.log.rows[cut])), where
            if end in ends:
                replayed, recorded = Replica(replica.disk).lead(), Replica(self.disks[end]).lead()
                assert definitions(replayed) == definitions(recorded), where
                assert started(replayed) == started(recorded), where
                assert unfinished(replayed) + held_back(replayed, recorded) == unfinished(recorded), where
        return replica


@pytest.mark.parametrize("version", in_ci(recorded_versions(), "0.2.0", "0.6.0", "0.9.0"))
def test_a_sample_of_cuts_changes_no_definition_or_started_run_and_starts_no_run_again(version):
    """Each log is applied whole, from one random cut on, and one entry at a time at ten others.

    CI has the oldest version, the last whose catalog paired parents, and the last without a stored order of parents.
    """
    for log in recorded_logs(version).values():
        cuts, rng = Cuts(log), random.Random(f"{version} {log.name}")
        for cut in (0, rng.choice(cuts.outdated)):
            cuts.check(cut, {rng.randint(cut + 1, cuts.last), cuts.last})
        for cut in rng.choices(cuts.outdated, k=10):
            cuts.check(cut, {cut + 1})


@pytest.mark.named
@pytest.mark.timeout(900)
@each_version
def test_no_cut_changes_a_definition_or_a_started_run_or_starts_a_run_again(version):
    """Every entry is applied alone. About twenty tails of each log are compared after every entry."""
    for log in recorded_logs(version).values():
        cuts = Cuts(log)
        for cut in cuts.outdated:
            cuts.check(cut, {cut + 1})
        for cut in cuts.outdated[:: 1 + len(cuts.outdated) // 20]:
            cuts.check(cut, range(cut + 1, cuts.last + 1))


@pytest.mark.parametrize("version", ["0.5.0", "0.6.0"])
def test_a_child_that_a_backfill_has_skipped_stays_skipped(version):
    """These releases started no child of several parents for a backfill. Today's rules would keep the parent's result,
    and start the child with the next backfill of its other parent."""

    def skips(disk):
        return {run.run_id for run in disk.executions.values() if run.reason.startswith(SEVERAL_PARENTS)}

    cuts = Cuts(recorded_logs(version)["backfills"])
    assert len(skips(cuts.disks[-1])) == 2
    for cut in cuts.outdated:
        replica = cuts.check(cut, {cuts.last}).lead()
        assert skips(replica.disk) == skips(cuts.disks[-1])
        assert [run for join in replica.state.joins.values() for run in join.runs or ()] == []


def test_a_failed_run_of_a_parent_does_not_renew_its_stored_success():
    """`upload` has a success of `scan` from an earlier round, which 0.5.0 has stored without a time. Then `dump`
    succeeds and `scan` fails, so `upload` must not start."""
    cuts = Cuts(recorded_logs("0.5.0")["home"])
    replica = cuts.check(200, {663})
    assert replica.state.joins[replica.state.named("upload").uid].parents == ("scan",)


def test_the_rerun_of_a_lost_execution_keeps_the_id_under_which_it_was_started():
    """Entry 172 orders the rerun. With another ID, the reports of its machine would not match it."""
    cuts = Cuts(recorded_logs("0.2.0")["seed 1"])
    replica = Replica(cuts.disks[171])
    replica.apply(cuts.log.entries[171])
    [rerun_id] = cuts.disks[172].executions.keys() - cuts.disks[171].executions.keys()
    assert replica.disk.executions[rerun_id].attempt == 2
