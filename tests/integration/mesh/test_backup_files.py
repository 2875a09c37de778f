"""Which files `backup` replaces, and which it keeps because they may have data that the cluster has lost."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.integration.agent.commands import cli, restore
from tests.integration.agent.real_agent import ROOT, RealAgent
from tests.integration.mesh.real_cluster import three_voters, until_another_leads

pytestmark = pytest.mark.slow


@pytest.fixture
def nas(tmp_path):
    (tmp_path / "nas").mkdir()
    return tmp_path / "nas"


@pytest.fixture
def start():
    with ExitStack() as stack:

        def started(directory, *flags):
            agent = RealAgent(directory, *map(str, flags))
            stack.callback(lambda: agent.running and agent.kill())
            agent.start()
            return agent

        yield started


def is_kept(agent, file):
    """Take a backup. Returns whether the file's old content is still there, which only then must cause a warning."""
    old, others = file.read_bytes() if file.exists() else None, set(file.parent.iterdir()) | {file}
    printed = cli("backup", file, "--data-dir", agent.directory)
    added = set(file.parent.iterdir()) - others
    assert [(kept.read_bytes(), f"kept as {kept}. " in printed) for kept in added] == [(old, True)] * len(added)
    assert (file.read_bytes() != old, "warning" in printed) == (True, bool(added))
    return bool(added)


def test_backups_of_lost_data_are_kept_once(start, tmp_path, nas):
    """A user has a file for each weekday. After each loss, the first backup must not make the others replaceable."""
    monday, tuesday, wednesday = week = [nas / day for day in ("mon", "tue", "wed")]
    agent = start(tmp_path / "data")
    assert [is_kept(agent, file) for file in week * 2] == [False] * 6
    assert len(agent.call("GET", "/v1/backup/last")["earlier"]) == 2

    # A rollback to a snapshot from Monday night, which keeps the files' identity.
    agent.stop()
    snapshot = {file: file.read_bytes() for file in agent.directory.iterdir() if file.is_file()}
    agent.start()
    agent.add("newer")
    assert [is_kept(agent, file) for file in (tuesday, wednesday)] == [False, False]
    agent.stop()
    for file, data in snapshot.items():
        file.write_bytes(data)
    agent.start()
    assert agent.jobs() == []
    assert [is_kept(agent, file) for file in week * 2] == [False, True, True, False, False, False]
    agent.stop()

    key = ("--key-file", agent.directory / "cluster.key")
    restore(tuesday, tmp_path / "restored", *key, "--yes")
    restored = start(tmp_path / "restored", *key)
    assert [is_kept(restored, file) for file in week * 2] == [False, False, True, False, False, False]
    restored.stop()

    reinstalled = start(tmp_path / "reinstalled", *key)
    assert [is_kept(reinstalled, file) for file in week * 2] == [True] * 3 + [False] * 3

    released = (ROOT / "tests/released/backup-0.9.0.bin").read_bytes()
    for content in (released, released, released[:30], released[:19] + b"\2" + released[20:]):
        monday.write_bytes(content)
        assert is_kept(reinstalled, monday)
    monday.write_bytes(b"")  # as from mktemp
    assert not is_kept(reinstalled, monday)


def test_a_backup_is_replaced_silently_after_a_key_rotation_and_a_change_of_leader(directory, nas):
    files = [nas / "nightly", nas / "weekly"]
    with three_voters(directory) as cluster:
        leader, followers = cluster.leader, cluster.followers
        assert [is_kept(agent, file) for agent in (leader, *followers) for file in files] == [False] * 6
        cli("key", "rotate", "--data-dir", followers[0].directory)
        assert not is_kept(followers[1], files[0])
        leader.stop()
        until_another_leads(cluster, leader.name)
        assert [is_kept(agent, file) for agent in followers for file in files] == [False] * 4
