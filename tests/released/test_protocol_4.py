"""The current build opens data of protocol 4, from builds before its release."""

from dataclasses import replace

import pytest

from meshcron.formats.protocol import OLDEST
from tests.integration.agent.real_agent import wait_for
from tests.released.releases import R_8034C91
from tests.released.replicas import stored_protocol
from tests.released.upgraded import upgraded

pytestmark = pytest.mark.named

SAMPLE = replace(R_8034C91, commit="0eb5832", protocol=4, restart_at="2026-12-26T08:37:20Z")
WAITING_SAMPLE = replace(SAMPLE, commit="ad6d9dc", restart_at="2026-12-27T00:28:30Z", needs_namespace=False)


def test_data_of_protocol_4_is_loaded_completely(tmp_path):
    """The current build starts on a saved data directory of protocol 4. Its receiver, invitation, tags, pause and
    secret are intact, although the cluster key was rotated after the secret and the receiver were stored."""
    with upgraded(SAMPLE, tmp_path) as agent:
        mesh = agent.call("GET", "/v1/")["mesh"]
        assert (stored_protocol(agent.directory), mesh["fingerprint"]) == (OLDEST, "6170d26ff3235db1")
        assert mesh["last_backup"] == "2026-12-26T08:37:09.092620Z"
        [receiver] = agent.call("GET", "/v1/notify")
        assert (receiver["format"], receiver["header_names"]) == ("json", ["X-Key"])
        assert receiver["on"][3:] == ["machine_down", "machine_up", "no_quorum"]
        assert "warnings" not in receiver, "its credentials cannot be decrypted"
        assert [(one["id"], one["state"]) for one in agent.call("GET", "/v1/invitations")] == [("7be830013431", "open")]
        assert agent.call("GET", "/v1/members")[0]["assigned_tags"] == {"rack": "4"}
        assert agent.call("GET", "/v1/pause")["allow_new_jobs"] is True
        agent.call("POST", "/v1/jobs/private/run")
        wait_for(lambda: [one["status"] for one in agent.executions("private")] == ["success"] * 2, "a second run")
        assert [one["output"] for one in agent.executions("private")] == ["0027\n7\n"] * 2, "umask, length of secret"


def test_monitors_tokens_and_waiting_runs_still_work_after_an_upgrade_from_protocol_4(tmp_path):
    """The current build starts on a data directory that was saved with protocol 4. A monitor finishes its open run, a
    token still starts the job that it is limited to, and a waiting run can still start."""
    with upgraded(WAITING_SAMPLE, tmp_path) as agent:

        def job(name):
            return agent.call("GET", f"/v1/jobs/{name}")

        def statuses(name):
            return [one["status"] for one in agent.executions(name)]

        assert statuses("router") == ["success", "running"]
        assert agent.executions("router")[0]["output"] == "copied"
        assert agent.client("GET", (tmp_path / "ping.path").read_text().strip()).status == 200
        assert statuses("router") == ["success", "success"]

        renamed = job("renamed")
        assert (renamed["next"], renamed["max_parallel"], renamed["keep_going"]) == ("2026-12-27T04:07:54Z", 1, True)
        hook = agent.client_with("hook.token")
        assert (hook("POST", "/v1/jobs/renamed/run").status, hook("POST", "/v1/jobs/flaky/run").status) == (200, 403)
        wait_for(lambda: statuses("renamed") == ["success"] * 2, "a second run")

        assert (job("flaky")["paused_by"], job("flaky")["fail_on_output"]) == ("meshcron after 1 failed run", "ERROR")
        assert job("needy")["wait_reason"].startswith("waiting for nas")
        assert job("checked")["wait_reason"] == "waiting for only_if (exit code 1)"
        agent.call("PATCH", "/v1/jobs/needy", {"needs": []})
        wait_for(lambda: statuses("needy") == ["success"], "the run that waited")
