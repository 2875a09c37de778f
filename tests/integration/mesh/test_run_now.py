"""`add --run-now` for a machine that is offline."""

from tests.integration.agent.real_agent import meshcron, wait_for


def test_add_with_run_now_fails_if_the_machine_is_offline(cluster):
    leader, offline = cluster.leader, cluster.followers[0]
    offline.stop()
    wait_for(lambda: [member["Status"] for member in leader.members].count(1) == 2, "the machine to be offline")
    arguments = ("add", "at-once", "@daily", "--on", offline.name, "--run-now", "--", "true")
    done = meshcron(*arguments, MESHCRON_DATA_DIR=str(leader.directory))
    leader.call("DELETE", "/v1/jobs/at-once")
    assert done.returncode == 1
    assert '"at-once" was skipped: agent down' in done.stderr
