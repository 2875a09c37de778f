"""`@reboot` in a cluster: a boot of a machine is a run, a restart of its agent is none."""

from __future__ import annotations

from tests.simulation.scenes import at_end, follower, grown, put, runs_of


def test_a_restart_of_an_agent_is_no_reboot_of_its_machine() -> None:
    """An agent is upgraded: it restarts, its machine runs on. The leader hears which start was the boot's first."""
    world = grown(7)
    uid = put(world, "boot", "@reboot")
    one = follower(world)
    for boots in (1, 2):
        one.boot_start = one.starts_taken + 1
        for _ in range(2):
            one.crash()
            world.run_for(2)
            one.start()
            world.run_for(8)
        assert [run.node_id for run in runs_of(world, uid)] == [one.node_id] * boots
    at_end(world)
