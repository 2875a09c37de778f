"""A rolling upgrade from the release: its agents and today's are one cluster, and no job notices."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.checker import SECOND_US
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster, Watch

LATE_US = 10 * SECOND_US
"""An agent that was killed makes up for its ticks; the others are on time by the checker's own rule."""

SOAK_SECONDS = int(os.environ.get("MESHCRON_SOAK_SECONDS", "600"))

TRIES = 9
"""Each second election or so is won by the old agent."""

QUIET_SECONDS = 60
"""Between two deaths of a leader."""


class OldAgent(MeshAgent):
    """An agent of the release."""

    def __init__(self, folder: Path, key_file: Path, build: dict[str, str]) -> None:
        super().__init__(folder, key_file, "--tag", "role=web")
        self._build = build

    def spawn(self, *flags: str, **variables: str) -> None:
        super().spawn(*flags, **self._build, **variables)


@pytest.fixture
def mixed(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """One agent of the release, which forms the cluster and leads, and two of today's build that join it."""
    real = RealCluster(tmp_path / "mixed", ["old", "two", "three"])
    old = real.agents[0] = OldAgent(real.folder / "old", real.key_file, old_build)
    try:
        old.start()
        real.heal(voters=3, seconds=FORM_SECONDS)
        for _ in range(TRIES):  # on a busy machine another one may have taken over
            if real.leader is old:
                break
            real.leader.kill()
            real.heal(voters=3, seconds=FORM_SECONDS)
        assert real.leader is old
        yield real
    finally:
        real.close()


def kill_leader(cluster: RealCluster, watch: Watch) -> None:
    """The leader dies and comes back, while the jobs go on."""
    leader = cluster.leader
    watch.kill(leader)
    watch.wait_for_more(2)
    cluster.heal()
    watch.back(leader)
    watch.wait_for_more(2)


def check_nothing_was_set_aside(cluster: RealCluster) -> None:
    """An agent that thinks its rows differ from the others' sets its database aside and joins anew."""
    assert [file.name for file in cluster.folder.glob("*/set-aside*")] == []


@pytest.mark.slow
def test_old_and_new_agents_are_one_cluster(mixed: RealCluster) -> None:
    """The old agent leads the new ones, then a new one leads the old one. No tick is missing, none is doubled, and all
    three tell the same history."""
    watch = Watch(mixed, "mixed")
    watch.begin()
    kill_leader(mixed, watch)
    assert mixed.leader is not mixed["old"]
    watch.end(late_us=LATE_US)
    check_nothing_was_set_aside(mixed)


@pytest.mark.named
def test_old_and_new_agents_stay_one_cluster(mixed: RealCluster) -> None:
    """The same for ten minutes, while a leader dies every minute."""
    watch = Watch(mixed, "long")
    watch.begin()
    until = time.monotonic() + SOAK_SECONDS
    while time.monotonic() < until:
        watch.wait_for_more(QUIET_SECONDS)
        kill_leader(mixed, watch)
    watch.end(late_us=LATE_US)
    check_nothing_was_set_aside(mixed)
