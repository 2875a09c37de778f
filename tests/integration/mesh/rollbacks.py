"""Snapshots of a real agent's data directory."""

import shutil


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
