"""A cluster of the last release with a closed machine is upgraded, one machine at a time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.checker import COMMAND, SECOND_US, Job, checked, now_us, read_starts
from tests.integration.agent.real_agent import wait_for
from tests.netns.everywhere import RUNS_MAX, Everywhere
from tests.netns.firewalls import add_closed
from tests.netns.machines import Lan
from tests.released.releases import LAST_RELEASE

pytestmark = [pytest.mark.netns, pytest.mark.named, pytest.mark.usefixtures("networks_work")]

ROUND_SECONDS = 10

PARENT_SECONDS = {"first": 0, "near": 2, "far": 5}
"""The second of each round at which a parent is due."""

CHILDREN = {"of-near": ["first", "near"], "of-far": ["first", "far"]}
"""The parents of one child are less than a quarter of their interval apart. The other child pairs by another rule."""


@pytest.fixture
def lan(tmp_path: Path) -> Iterator[Lan]:
    """Three voters and a closed machine that run the last release, and have switched to its protocol."""
    with closing(Lan("upgrade", tmp_path, 0, "meshcron")) as made:
        made.start()
        build = LAST_RELEASE.unpack_sources(tmp_path / "release")

        def launch(machine):
            machine.build, machine.flags = build, ("--tag", "role=web")
            machine.launch()

        for number, name in enumerate("abc", 1):
            launch(made.add(name, f"10.77.0.{number}", made.key))
        made.wait_until_whole(voters=3, seconds=90)
        launch(add_closed(made, "closed", "10.77.0.9"))
        made.wait_until_whole(voters=3, seconds=90)
        yield made


def add_jobs(lan: Lan, file: Path) -> None:
    """Add a job for every second, the parents and the children. Each runs on any single machine."""
    common = {"command": COMMAND.format(file=file), "tags": {"role": "web:1"}, "history": {"runs": RUNS_MAX}}
    jobs = [{"name": "one", "schedule": "* * * * * *", "concurrency": "allow"}]
    jobs += [{"name": name, "schedule": f"{at}/{ROUND_SECONDS} * * * * *"} for name, at in PARENT_SECONDS.items()]
    jobs += [{"name": name, "schedule": "@manually", "parent_jobs": parents} for name, parents in CHILDREN.items()]
    for job in jobs:
        response = lan.leader().ask("POST", "/v1/jobs", common | job)
        assert response.status == 201, response


def rounds_of(child: str, file: Path) -> list[int]:
    """The round of each start of a child, in ascending order."""
    return sorted(one.tick_us // (ROUND_SECONDS * SECOND_US) for one in read_starts(file) if one.job == child)


def pass_round(file: Path) -> None:
    """Wait until each child has started for a round that begins after now."""
    current = now_us() // (ROUND_SECONDS * SECOND_US)
    wait_for(lambda: all(max(rounds_of(one, file), default=0) > current for one in CHILDREN), "the next round", 90)


def pairings(lan: Lan) -> dict[str, object]:
    return {name: lan.leader().ask("GET", f"/v1/jobs/{name}").json["pairing"] for name in CHILDREN}


@pytest.mark.parametrize("order", [("closed", "a", "b", "c"), ("c", "b", "a", "closed")], ids="-".join)
def test_48_each_tick_and_each_round_runs_once_in_a_rolling_upgrade(lan: Lan, tmp_path: Path, order) -> None:
    """Only the job for all machines may skip ticks, on the machine that is restarting. The check continues until the
    cluster has run a round with the new protocol."""
    file = tmp_path / "starts"
    file.touch()
    add_jobs(lan, file)
    everywhere = Everywhere(lan, "all", tmp_path / "all.starts")
    everywhere.begin()
    pass_round(file)
    assert lan.leader().mesh()["protocol"] == LAST_RELEASE.protocol
    old_pairings = pairings(lan)

    for machine in sorted(lan.machines, key=lambda one: order.index(one.name)):
        everywhere.away(machine)
        machine.stop()
        machine.build, machine.module = {}, "tests.soon_raised"
        machine.launch()
        lan.wait_until_whole(voters=3, seconds=90)
        everywhere.back(machine)
        pass_round(file)
    wait_for(lambda: all(one.mesh()["protocol"] == PROTOCOL for one in lan.machines), "the new protocol", 60)
    pass_round(file)

    assert [line for line in everywhere.check().found.excused if "recorded as skipped" not in line] == []
    jobs = [Job("one", 1), *(Job(name, 1, ROUND_SECONDS) for name in PARENT_SECONDS)]
    found = checked(jobs, file, lan.leader().executions)
    print(f"{found.ticks} ticks: {found.line}")
    assert found.clean, found.scenario()
    assert "closed" in {one.agent for one in read_starts(file)}
    for child in CHILDREN:
        rounds = rounds_of(child, file)
        assert rounds == list(range(rounds[0], rounds[-1] + 1)), child
    assert pairings(lan) == old_pairings
