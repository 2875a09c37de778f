"""An agent that is no longer a replica still has the jobs, but cannot check a token."""

from __future__ import annotations

from functools import partial

from meshcron.api.routes import make_app
from meshcron.errors import NoLeader
from tests.unit.web import conftest


class WithoutLeader:
    """The forwarder of such an agent."""

    def can_authenticate(self) -> bool:
        return False

    def where(self) -> str:
        raise NoLeader("no leader at the moment; try again")


def test_the_error_for_a_submitted_form_does_not_show_the_stored_job(visit, cluster, monkeypatch):
    """For a signed-in user, the form is shown again, with the stored value of each input that was not sent."""
    cluster.add_job("backup", command="restic backup")
    key = conftest.hidden(visit().get("/ui/login"), "form_key")
    monkeypatch.setattr(conftest, "make_app", partial(make_app, forwarder=WithoutLeader()))
    response = visit().post("/ui/jobs/backup/edit", form_key=key)
    assert (response.status, b"restic" in response.body) == (503, False)
