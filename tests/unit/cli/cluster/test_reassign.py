"""`members reassign` moves the pause of a removed machine. tests/integration/cli/test_reassign.py covers its jobs."""

from __future__ import annotations

import json

from tests.unit.cli.conftest import NO_PAUSES, Reply, make_member


def test_the_new_machine_is_paused_before_the_pause_of_the_removed_one_ends(cli, agent):
    agent.members, until = [make_member("tank")], "2099-01-01T00:00:00Z"
    paused = Reply(200, NO_PAUSES | {"tags": [{"tag": "meshcron.host=one", "until": until}], "drained": []})
    agent.will_respond("GET", "/v1/pause", paused, paused)
    for path in ("/v1/pause", "/v1/unpause"):
        agent.will_respond("POST", path, paused)
    assert json.loads(cli("members", "reassign", "one", "tank", "--json").stdout) == {"jobs": [], "pause": True}
    assert [request.body for request in agent.requests if request.method == "POST"] == [
        {"tag": "meshcron.host=tank", "until": until},
        {"tag": "meshcron.host=one"},
    ]
