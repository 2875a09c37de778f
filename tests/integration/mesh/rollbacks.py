"""Snapshots of a real agent's data directory."""

import shutil
import sqlite3
from contextlib import closing

from meshcron.core.members import successor


def has_successor(agent):
    """Whether the only voter has stored that its replica has every write."""
    with closing(sqlite3.connect(f"{(agent.directory / 'database').as_uri()}?mode=ro", uri=True)) as database:
        return successor.KEY in dict(database.execute("SELECT * FROM meta"))


def take_snapshot(agent):
    """Stop the agent, copy its data directory, and start it again. Returns the copy."""
    assert agent.stop() == 0
    snapshot = shutil.copytree(agent.directory, agent.directory.with_suffix(".snapshot"))
    agent.start()
    return snapshot


def roll_back(agent, snapshot):
    """Kill the agent, and start it on the snapshot. As on a real disk, the directory keeps its inode."""
    agent.kill()
    for path in agent.directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    shutil.copytree(snapshot, agent.directory, dirs_exist_ok=True)
    agent.start()
