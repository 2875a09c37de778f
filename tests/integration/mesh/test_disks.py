"""Damaged and full disks among three voters (faults 22, 24, 25). The other two continue, and no tick is missing or
duplicated."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from meshcron.store.database import PAGE_BYTES
from meshcron.store.files.hard_state import HardStateFile
from meshcron.store.files.wal import scan
from meshcron.store.store import HARD_STATE
from tests.integration.agent import disk_failpoint
from tests.integration.agent.disks import FRAME_BYTES, MIB, WAL_HEADER_BYTES, Disk, flip
from tests.integration.agent.real_agent import START_SECONDS, contents, meshcron, refusal, wait_for
from tests.integration.mesh.real_cluster import SHORT_TIMERS, MeshAgent, RealCluster, Watch

DISK_BYTES = 40 * MIB
"""Enough for the 8 MiB reserve file and the free space that the agent requires beside it."""

SOME_FRAMES = 100
"""Three times the WAL frames of one transaction here. A bad frame in the middle is detected by the commits after it."""

RETURN_SECONDS = 60.0
"""The timeout for an agent with a new node ID to regain its name, which requires the old member to be silent for a
while."""

LOST_ENTRIES_MESSAGE = "this agent's disk has lost entries that it had acknowledged"

DISK_FULL_MESSAGE = "; free some space on its disk"


def flip_the_database(directory: Path) -> Path:
    """Flip a bit in a page that has no newer copy in the `-wal`. Returns the damaged file."""
    database, wal = directory / "database", (directory / "database-wal").read_bytes()
    newer = {int.from_bytes(wal[at : at + 4], "big") for at in range(WAL_HEADER_BYTES, len(wal), FRAME_BYTES)}
    page = max(set(range(2, database.stat().st_size // PAGE_BYTES + 1)) - newer)
    flip(database, page * PAGE_BYTES - 100)
    return database


def flip_the_wal(directory: Path) -> Path:
    """Flip a bit in the middle of the valid frames of the `-wal`, which may be followed by stale ones. Returns the
    file."""
    wal = directory / "database-wal"
    flip(wal, WAL_HEADER_BYTES + scan(wal).frames // 2 * FRAME_BYTES + FRAME_BYTES // 2)
    return wal


def roll_back(directory: Path) -> Path:
    """Raise the saved term above the database's, as if the database had been rolled back. Returns the database file."""
    file = HardStateFile(directory / HARD_STATE)
    file.open()
    file.write_both(replace(file.state, term=file.state.term + 1))
    file.close()
    return directory / "database"


def follower_with_failpoint(cluster: RealCluster) -> MeshAgent:
    """Restart a follower with the disk failpoint."""
    agent = cluster.followers[0]
    assert agent.stop() == 0
    agent.module = disk_failpoint.MODULE
    cluster.heal()
    wait_for((agent.directory / "others").exists, "the note of the others")
    return agent


def crash(agent: MeshAgent, watch: Watch) -> None:
    """Kill an agent at the disk failpoint, once its `-wal` holds several transactions. It restarts normally."""
    wait_for(lambda: scan(agent.directory / "database-wal").frames > SOME_FRAMES, "more than the last transaction")
    watch.away(agent)
    disk_failpoint.crash(agent)
    agent.module = SHORT_TIMERS


def remove_old(cluster: RealCluster, back: MeshAgent, old_id: str) -> None:
    """Wait until an agent has rejoined as a new member with its old name, and remove the old member so that the new one
    votes."""
    other = next(one for one in cluster.agents if one is not back)
    wait_for(
        lambda: {one["id"]: one["Name"] for one in other.members}.get(old_id) != back.name, "its return", RETURN_SECONDS
    )
    cluster.remove_replaced(old_id, other)


@pytest.mark.slow
@pytest.mark.parametrize("damage", [flip_the_wal, flip_the_database, roll_back])
def test_24_a_follower_with_a_damaged_database_rejoins_as_a_new_member(
    cluster: RealCluster, damage: Callable[[Path], Path]
) -> None:
    """A follower finds its database damaged at startup, and learns that the cluster works without it. It moves the
    damaged files aside, logs a warning, and rejoins with a new identity."""
    victim, other = follower_with_failpoint(cluster), cluster.leader
    watch = Watch(cluster, damage.__name__.replace("_", "-"), everywhere=False)  # the old member is a target, too
    watch.begin()
    # The old identity stays a voter until it is removed.
    old_id = victim.record["node_id"]
    crash(victim, watch)
    log_size, old_quarantines = len(victim.log), set(victim.directory.glob("set-aside-*"))
    file = damage(victim.directory)
    damaged = contents(victim.directory)
    victim.start()
    assert victim.record["node_id"] != old_id
    new_log = victim.log[log_size:]
    [warning] = [line for line in new_log.splitlines() if "the database is damaged" in line]
    [quarantine] = set(victim.directory.glob("set-aside-*")) - old_quarantines
    assert str(file) in warning
    assert str(quarantine) in warning
    assert ("etcd" if cluster.etcd else f"{other.name} leads the cluster") in warning
    quarantined = contents(quarantine)
    assert {"database", "database-wal", HARD_STATE, "why"} <= quarantined.keys()
    kept = quarantined.keys() - {"why", "database-shm"}  # SQLite recreates this file when it opens the database
    assert {name: quarantined[name] for name in kept} == {name: damaged[name] for name in kept}
    remove_old(cluster, victim, old_id)
    assert victim.jobs() == other.jobs()
    watch.back(victim)
    watch.end()
    watch.remove()


@pytest.mark.named
@pytest.mark.embedded_only(reason="on etcd, one agent leads without a majority")
def test_a_damaged_voter_refuses_to_start_until_the_others_have_a_leader(cluster: RealCluster) -> None:
    """A voter's database is damaged while the cluster has no leader. Its disk may hold the last copy of the data, so it
    refuses to start and changes nothing. Once the other voters have a leader, it rejoins as a new member."""
    victim, second, third = cluster.agents
    wait_for((victim.directory / "others").exists, "the note of the others")
    assert victim.stop() == 0
    for agent in (second, third):
        agent.kill()
    file = flip_the_database(victim.directory)
    before = contents(victim.directory)
    # Without the cluster key, the agent cannot even ask the others.
    assert "the cluster key is missing" in refusal(victim.directory)
    for _ in range(2):
        line = refusal(victim.directory, "--key-file", cluster.key_file)
        assert line.startswith(f"{file}: ")
        assert "`meshcron recover --salvage` quarantines the damaged files" in line
        assert "No member reports another leader, so this agent cannot rejoin by itself" in line
        assert contents(victim.directory) == before
        if not second.running:
            second.start()
    third.start()
    wait_for(lambda: second.leader_name in {second.name, third.name}, "a leader without it")
    victim.start()
    assert "the database is damaged" in victim.log
    [left] = [
        one["Name"] for one in second.members if one["id"] not in {each.record["node_id"] for each in cluster.agents}
    ]
    assert meshcron("members", "rm", left, MESHCRON_DATA_DIR=str(second.directory)).returncode == 0
    cluster.heal()


def ballot(directory: Path) -> tuple[int, str]:
    """The term and vote in the agent's hard state file, which must never go back."""
    file = HardStateFile(directory / HARD_STATE)
    file.open()
    file.close()
    return file.state.term, file.state.voted_for


@pytest.mark.slow
def test_25_a_follower_with_a_truncated_wal_is_refused_or_rejoins_safely(cluster: RealCluster) -> None:
    """A follower is killed, and the write-ahead log (WAL) of its database is truncated. The follower must never carry
    on with less data than it has acknowledged. It may refuse to start, start with its vote intact, or rejoin as a new
    member."""
    torn = follower_with_failpoint(cluster)
    old_id = torn.record["node_id"]
    watch = Watch(cluster, "torn", everywhere=False)  # the old member is a target, too
    watch.begin()
    crash(torn, watch)
    before = ballot(torn.directory)
    wal = torn.directory / "database-wal"
    original = wal.read_bytes()
    (torn.directory / "agent.json").unlink()  # the only file that a refused start changes
    (torn.directory / "others").unlink()  # without these addresses it cannot rejoin
    refused = 0
    # A refused start changes nothing. Only the loss of the last transaction can go unnoticed at the start. If the
    # follower had acknowledged that transaction, the leader notices the loss, and the follower rejoins. With etcd as
    # the ledger, the database is only a cache, so the follower rejoins instead of refusing to start.
    for size in (
        0,
        len(original) // 2,
        len(original) - 100 * FRAME_BYTES,
        len(original) - FRAME_BYTES // 2,
        len(original) - 1,
    ):
        wal.write_bytes(original[: max(0, size)])
        files = contents(torn.directory)
        torn.spawn()
        wait_for(
            lambda: not torn.running or (torn.directory / "agent.json").exists(), "a start or a refusal", START_SECONDS
        )
        if torn.running:
            break
        refused += 1
        assert contents(torn.directory) == files
        assert "`meshcron recover --salvage`" in torn.log.strip().splitlines()[-1]
    assert bool(refused) != bool(cluster.etcd)
    if not torn.running:
        wal.write_bytes(original)
        torn.start()
    wait_for(lambda: LOST_ENTRIES_MESSAGE in torn.log or cluster.is_one(cluster.voters), "its return", RETURN_SECONDS)
    if LOST_ENTRIES_MESSAGE in torn.log or cluster.etcd:
        remove_old(cluster, torn, old_id)
    else:
        after = ballot(torn.directory)
        assert after[0] > before[0] or after == before
    watch.back(torn)
    watch.end()
    watch.remove()


@contextmanager
def small_disks(directories: list[Path]) -> Iterator[dict[str, Disk]]:
    """Mount a small tmpfs on each directory. Yields the disks by directory name."""
    try:
        for directory in directories:
            directory.mkdir(parents=True)
            args = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "meshcron-test", str(directory)]
            subprocess.run(args, check=True)
        yield {directory.name: Disk(directory) for directory in directories}
    finally:
        for directory in directories:
            if directory.is_mount():
                # The processes of jobs outlive a killed agent, and have their output files open.
                subprocess.run(["umount", "--lazy", directory], check=True)


def write_until_agent_exits(agent: MeshAgent, leader: MeshAgent) -> None:
    """Write until the agent with the full disk exits, and assert that its last log line gives the remedy.

    Each write adds a job. Changes of one job would only fill the log, whose limit may fit into the reserve.
    """
    body = {"schedule": "@manually", "command": f"echo {'x' * 60_000}"}
    for number in range(2000):
        if DISK_FULL_MESSAGE in agent.log:
            break  # its exit may take seconds, and more jobs would fill the other disks
        try:
            leader.client("POST", "/v1/jobs", body | {"name": f"fat-{agent.name}-{number}"})
        except OSError:
            break  # the agent that exited was the leader
    assert agent.process is not None
    assert agent.process.wait(20) == 1
    assert agent.log.strip().splitlines()[-1].endswith(DISK_FULL_MESSAGE)


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")
def test_22_a_voter_with_a_full_disk_exits_and_the_cluster_continues(directory: Path, ledger: str) -> None:
    """The disk of a follower fills up, and later that of the leader. Each agent frees its reserved disk space, and
    finally exits. The other two keep or elect a leader. Each agent returns when space is freed, and every tick has a
    record."""
    names = ["one", "two", "three"]
    with small_disks([directory / name for name in names]) as disks:
        cluster = RealCluster(directory, names, ledger=ledger)
        try:
            cluster.start(voters=3)
            watch = Watch(cluster, "full")
            watch.begin()
            for full in (cluster.followers[0], cluster.leader):
                disks[full.name].fill()
                watch.away(full)
                write_until_agent_exits(full, cluster.leader)
                assert not (full.directory / "reserve").exists()
                others = [one for one in cluster.agents if one is not full]
                wait_for(
                    lambda: len({one.leader_name for one in others} - {"", full.name}) == 1,  # noqa: B023 - called here
                    "a leader of the others",
                )
                watch.wait_for_more(2)
                disks[full.name].clear()
                cluster.heal()
                watch.back(full)
            watch.end()
        finally:
            cluster.close()
