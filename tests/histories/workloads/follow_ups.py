"""Clients that make a change, and start a run on any agent as soon as the change is acknowledged."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tests.histories.clients import Client, Outcome, Request
from tests.histories.faults import Injection
from tests.histories.workloads.base import Workload, definition, store


class FollowUps(Workload):
    """A deleted job does not run, and no run uses the command or the secret from before an acknowledged change."""

    CLIENTS = 1
    """With one client, a higher version is a later one."""
    PAUSE_SECONDS = 0.5
    KINDS = ("run after an edit", "run after a new secret", "delete before a run")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._runs_of_deleted_jobs: list[Request] = []

    def prepare(self, client: Client) -> None:
        assert self._set_secret(client, version=0).outcome is Outcome.OK
        command = f"echo secret $ACKNOWLEDGED ${{SECRET#version-}} >> {self.process_log}"
        store(client, definition("with-secret", command, secrets={"SECRET": "variable"}))

    def step(self, client: Client) -> None:
        follow_up = client.choices.choice([self._run_after_edit, self._run_after_new_secret, self._run_after_delete])
        follow_up(client, client.history.unique_number())

    def _run_after_edit(self, client: Client, version: int) -> None:
        store(client, definition("edited", f"echo command $ACKNOWLEDGED {version} >> {self.process_log}"))
        client.write("run after an edit", "POST", "/v1/jobs/edited/run", {"env": {"ACKNOWLEDGED": str(version)}})

    def _run_after_new_secret(self, client: Client, version: int) -> None:
        if self._set_secret(client, version).outcome is Outcome.OK:
            body = {"env": {"ACKNOWLEDGED": str(version)}}
            client.write("run after a new secret", "POST", "/v1/jobs/with-secret/run", body)

    def _run_after_delete(self, client: Client, version: int) -> None:
        name = f"deleted-{version}"
        store(client, definition(name))
        if client.write("delete before a run", "DELETE", f"/v1/jobs/{name}").outcome is Outcome.OK:
            self._runs_of_deleted_jobs.append(client.write("run of a deleted job", "POST", f"/v1/jobs/{name}/run"))

    def _set_secret(self, client: Client, version: int) -> Request:
        body = {"value": f"version-{version}"}
        return client.write("setup", "PUT", "/v1/secrets/SECRET", body, key=client.new_value())

    def violations(self, client: Client, injections: Sequence[Injection]) -> list[str]:
        accepted = [request for request in self._runs_of_deleted_jobs if request.outcome is Outcome.OK]
        found = [f"a deleted job was started: {request}" for request in accepted]
        for what, acknowledged, used in self.logged_lines():
            if int(used) < int(acknowledged):  # a run that a fault has delayed may use a newer version
                found.append(f"a run used the {what} of version {used} after version {acknowledged} was acknowledged")
        return found
