"""Sample logs of protocol 9, from before its release. `python -m tests.released.test_protocol_9` records them again."""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.state import State
from meshcron.domain.health import Health
from meshcron.domain.reasons import NAME_WAS_TAKEN
from meshcron.formats import entries
from meshcron.formats.protocol import Change
from meshcron.formats.rows import HEALTH
from tests.released import scenes
from tests.released.sample import decoded, effects, logs_of, meta_rows_of, pending_rows, replay, values_in, write_logs
from tests.released.scenes_audit import audit_records

SAMPLE = "protocol-9"

EFFECTS = {
    "TAKEN_NAMES": "taken_name",
    "MORE_PROBLEMS": "many_problems",
    "LOGICAL_TIMES": "two_parents",
    "ENABLED_PARENTS": "two_parents",
    "PAST_RUNS": "past_run",
    "ONE_SHOTS": "one_shots",
    "SKIPPED_RERUNS": "skipped_rerun",
    "UNSTARTED_LOSSES": "unstarted_loss",
    "EDITED_ORDERS": "edited_order",
}
"""Changes of protocol 9, each with the scenario in `scenes.py` whose log depends on it."""


def test_each_change_of_protocol_9_has_a_sample():
    """A working day is only a schedule text, and changes no row."""
    changes = {name for name, protocol in vars(Change).items() if protocol == 9}
    assert changes == {*EFFECTS, "EPHEMERAL_RECORDS", "WORKING_DAYS"}


def test_only_the_audit_records_of_an_ephemeral_job_are_marked(monkeypatch):
    log = decoded(logs_of(SAMPLE)["ephemeral_records"])
    marked = audit_records(log)
    monkeypatch.setattr(Change, "EPHEMERAL_RECORDS", 10)
    assert [new != old for new, old in zip(marked, audit_records(log), strict=True)] == [False, True, True, True]


@pytest.mark.parametrize("change", EFFECTS)
def test_a_sample_log_produces_its_recorded_rows_only_with_its_change(change, monkeypatch):
    steps = logs_of(SAMPLE)[EFFECTS[change]]
    recorded = [rows for _, rows in steps]
    assert effects(decoded(steps))[1] == recorded
    monkeypatch.setattr(Change, change, 10)
    assert effects(decoded(steps))[1] != recorded


def test_the_agent_that_takes_a_name_inherits_a_run_and_an_age_and_misses_a_manual_run():
    steps, before = logs_of(SAMPLE)["taken_name"], State()
    log = decoded(steps)
    [at] = (at for at, one in enumerate(log) if isinstance(one, entries.MemberPut) and one.replaces >= 0)
    list(replay(log[:at], before))
    old, new = before.members[log[at].replaces].node_id, log[at].member.node_id
    update, manual = before.named("update").uid, before.named("manual").uid
    records = {(one.uid, one.node_id): one for one in values_in(meta_rows_of([steps[at]]), HEALTH, Health)}

    assert [(one.uid, one.node_id) for one in pending_rows([steps[at]])] == [(update, new)]
    assert records[update, new].age_cluster_us == before.health.by_job[update][old].age_cluster_us
    assert [(one.kind, one.reason) for one in records[manual, ""].problems] == [("missed", NAME_WAS_TAKEN)]


if __name__ == "__main__":
    write_logs(
        SAMPLE, {name: getattr(scenes, name)() for name in (*dict.fromkeys(EFFECTS.values()), "ephemeral_records")}
    )
