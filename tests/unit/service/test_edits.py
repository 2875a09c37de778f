"""Which changes of a job a revert undoes, and which of them a rerun warns of."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SOURCE
from meshcron.domain.model import Job
from meshcron.service.edits import is_changed_for_rerun, with_current_state

OLD = Job(name="backup", schedule="@daily", command="true")


@pytest.mark.parametrize(
    ("change", "is_reverted", "has_warning"),
    [
        ({"disabled": True}, False, False),
        ({"paused_until": 1, "paused_by": "admin"}, False, False),
        ({"metadata": {SOURCE: "git"}}, False, False),
        ({"metadata": {"team": "ops"}}, True, False),
        ({"name": "dump"}, False, False),
        ({"command": "false"}, True, True),
    ],
)
def test_a_revert_and_a_rerun_differ_only_on_a_users_metadata(change, is_reverted, has_warning):
    current = replace(OLD, **change)
    assert with_current_state(OLD, current) == (OLD if is_reverted else current)
    assert is_changed_for_rerun(OLD, current) == has_warning
