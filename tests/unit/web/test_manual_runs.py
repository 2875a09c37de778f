"""Every button that starts a run checks the same permissions as the API."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Status
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Visit


@pytest.mark.parametrize("page", ["/ui/jobs/exec-reboot-1", "/ui/jobs", "/ui/runs/{run}"])
def test_repeating_an_exec_command_needs_the_editor_role(visit: Visit, cluster: FakeCluster, page: str) -> None:
    """An operator must not rerun a one-off command from `meshcron exec`. The Job, Run and Jobs pages can each start a
    run, so each must check the role."""
    cluster.add_job("exec-reboot-1", listed=False)
    path = page.format(run=cluster.add_execution("exec-reboot-1", Status.FAILED).run_id)
    refused = visit().sign_in("operator").send(path, "/ui/", do="run", pick="exec-reboot-1")
    assert cluster.commands == []
    assert b"role editor" in refused.body
    assert visit().sign_in("editor").send(path, "/ui/", do="run", pick="exec-reboot-1").status == 303
