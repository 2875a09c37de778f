"""A job whose sleeping run would stop it everywhere prefers a machine that is always on."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.notices import SOMETIMES_OFFLINE
from tests.simulation.scenes import ask, led, put, run_now
from tests.simulation.standalone_scenes import Site, every

ANY_WORKER = {"role": "worker:1"}


def home(servers=1):
    """Return a site whose first worker is a laptop, so that it wins a tie. The other workers are always on."""
    site = Site(workers=1 + servers)
    numbers = {one.node_id: number for number, one in led(site.world).agent.state.members.items()}
    laptop, *always_on = sorted(site.workers, key=lambda one: numbers[one.node_id])
    laptop.crash()
    laptop.name, laptop.facts = "laptop", {SOMETIMES_OFFLINE: "true"}
    laptop.start()
    site.run(3)
    return site, laptop, *always_on


def machines(site):
    return Counter(one.machine for one in site.starts)


@pytest.mark.parametrize(
    ("options", "on_laptop"),
    [
        ({"concurrency": "forbid"}, 0),
        ({"concurrency": "queue"}, 0),
        ({"concurrency": "replace"}, 0),
        ({"lock": "db"}, 0),
        ({"concurrency": "allow"}, 2),
    ],
)
def test_exclusive_jobs_for_any_one_machine_stay_off_a_laptop(options, on_laptop):
    site, _, server = home()
    for at in range(4):
        put(site.world, f"job{at}", every(10), tags=ANY_WORKER, **options)
    assert site.world.run_until(lambda: len(site.starts) == 4, 20)
    assert machines(site) == +Counter({"laptop": on_laptop, server.name: 4 - on_laptop})


@pytest.mark.parametrize("server_is", ["stopping", "off", "paused"])
def test_an_exclusive_job_runs_on_the_laptop_if_the_server_cannot_take_it(server_is):
    site, _, server = home()
    put(site.world, "job", every(10), tags=ANY_WORKER, concurrency="forbid")
    if server_is == "stopping":
        assert site.world.run_until(server.agent.runner.open_orders, 15)
        site.starts.clear()
        server.stop()
    elif server_is == "off":
        server.crash()
    else:
        ask(site.world, commands.SetPaused(paused=True, tag=f"at={server.tags['at']}", until_wall_us=INDEFINITE_US))
    site.run(20)
    assert machines(site).keys() == {"laptop"}


def test_an_exclusive_job_prefers_the_laptop_to_a_server_that_is_drained_for_a_reboot():
    site, _, server = home()
    site.lasts = 60
    for name, more in (("busy", {}), ("reboot", {"reboots": True})):
        put(site.world, name, "@manually", tags={"at": server.tags["at"]}, **more)
        run_now(site.world, name)
        site.run(2)
    put(site.world, "job", every(2), tags=ANY_WORKER, concurrency="forbid")
    site.run(6)
    assert [one.machine for one in site.starts] == [server.name, "laptop"]


def test_a_run_that_a_stopping_server_hands_back_goes_to_another_server_and_not_to_the_laptop():
    site, _, first, second = home(servers=2)
    put(site.world, "job", every(10), tags=ANY_WORKER, concurrency="forbid")
    assert site.world.run_until(first.agent.runner.open_orders, 15)
    site.starts.clear()
    first.stop()
    site.run(5)
    assert machines(site) == {second.name: 1}
