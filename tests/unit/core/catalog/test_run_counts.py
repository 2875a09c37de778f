"""The run counters of each job, which `/metrics` exposes."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.catalog import reason_label
from meshcron.core.catalog.waiting.store import REPLACED
from meshcron.core.leader.placement.overlap import OVERLAP
from meshcron.domain.commands import DeleteJob
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.reasons import DELAYED_BY_PAST, NO_MATCH
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab


def test_run_metrics_count_only_the_last_attempt():
    """A run fails once, and its retry succeeds after two seconds. The metrics count one success that took two seconds,
    and no failure."""
    lab = Lab().start()
    uid = lab.put(schedule="@manually", retries=1).view.uid
    lab.run()
    lab.advance(1)
    lab.end_all(3)
    lab.advance(2)
    lab.end_all()
    lab.advance(1)
    counts = lab.agent.run_counts[uid]
    assert (counts.ended, counts.timed, round(counts.took_us / SECOND_US)) == ({Status.SUCCESS: 1}, 1, 2)
    # The counters are deleted with the job.
    lab.ask(DeleteJob("job"))
    assert lab.agent.run_counts == {}


def test_the_metrics_count_every_skipped_tick_even_if_the_ticks_share_one_record():
    """A paused job skips ten ticks, which are merged into one record. The metrics still count ten skips."""
    lab = Lab().start()
    paused, nowhere = lab.put(paused_until=second(100)).view.uid, lab.put("b", tags={"a": "b"}).view.uid
    lab.advance(10.5)
    # The ticks of a paused job do not count as missed, unlike those of a job that no machine matches.
    counts = lab.agent.run_counts
    assert (len(lab.executions()), counts[paused].skipped, counts[paused].missed_wall_us) == (1, {"paused": 10}, 0)
    assert counts[nowhere].missed_wall_us >= second(10)


@pytest.mark.parametrize(
    ("reason", "label"),
    [
        (REPLACED, "agent_down"),
        (NO_MATCH, "no_agent"),
        (OVERLAP, "overlap"),
        ("lock db was held by backup on db1", "lock"),
        ("calendar holidays: work is paused", "calendar"),
        (DELAYED_BY_PAST, "missed"),
        ("something new", "other"),
    ],
)
def test_skip_reasons_map_to_a_small_set_of_metric_labels(reason, label):
    """The labels contain no names or times."""
    assert reason_label(reason) == label
