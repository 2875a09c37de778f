"""The sample logs of protocol 12 contain what it added, and the current build computes their recorded rows."""

from __future__ import annotations

import pytest

from meshcron.domain.suspensions import Suspension
from meshcron.formats import entries
from meshcron.formats.protocol import PROTOCOL, Change
from meshcron.formats.rows import SUSPENSION
from tests.released.sample import added_by, decoded, effects, logs_of, meta_rows_of, set_fields, values_in

LOGS = logs_of("protocol-12")


def test_each_change_of_protocol_12_has_a_sample():
    changes = {name for name, protocol in vars(Change).items() if protocol == 12}
    assert changes == {"SUSPENSIONS", "QUEUED_MANUAL_RUNS", "REPAIRED_RECEIVERS", "ROLLBACKS", "STANDALONE_RETRIES"}
    kinds = {entries.JobSuspended, entries.JobResumed, entries.RollbackFound}
    assert added_by(12) == (kinds, {(entries.ResourcePut, "has_new_connection")})
    logged = [entry for steps in LOGS.values() for entry in decoded(steps)]
    assert added_by(12)[0] <= {type(entry) for entry in logged}
    assert added_by(12)[1] <= set_fields(logged)


def test_each_entry_keeps_its_encoding_and_its_rows():
    for name, steps in LOGS.items():
        log = decoded(steps)
        computed = [[entries.encode(entry).decode(), rows] for entry, rows in zip(log, effects(log)[1], strict=True)]
        assert computed == steps, name


def test_each_kind_of_suspension_is_stored():
    rows = meta_rows_of(step for steps in LOGS.values() for step in steps)
    kinds = {suspension.kind for suspension in values_in(rows, SUSPENSION, Suspension)}
    assert kinds == {"suspended", "disabled", "stopped"}


@pytest.mark.parametrize(
    ("scene", "change"), [("queued_manual_run", "QUEUED_MANUAL_RUNS"), ("standalone_retry", "STANDALONE_RETRIES")]
)
def test_a_scene_has_its_recorded_rows_only_with_its_change(monkeypatch, scene, change):
    steps = LOGS[scene]
    monkeypatch.setattr(Change, change, PROTOCOL + 1)
    assert effects(decoded(steps))[1] != [rows for _, rows in steps]
