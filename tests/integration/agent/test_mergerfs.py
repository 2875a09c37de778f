"""A data directory on a real mergerfs pool. It needs root and the Debian package mergerfs."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import RealAgent, refusal

pytestmark = [
    pytest.mark.named,
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("mergerfs"), reason="needs root and mergerfs"),
]


@contextmanager
def pool(root: Path, options: str) -> Iterator[Path]:
    for name in ("a", "b", "pool"):
        (root / name).mkdir(exist_ok=True)
    subprocess.run(["mergerfs", "-o", f"minfreespace=1M,{options}", f"{root}/a:{root}/b", root / "pool"], check=True)
    try:
        yield root / "pool"
    finally:
        subprocess.run(["umount", "--lazy", root / "pool"], check=True)


def test_a_pool_without_a_cache_is_named_at_the_first_start_and_works_with_the_remedy(tmp_path: Path) -> None:
    with pool(tmp_path, "cache.files=off") as mounted:
        line = refusal(mounted / "data")
        assert "its file system (fuse.mergerfs) does not support shared memory mapping" in line
        assert [file.name for file in (mounted / "data").iterdir()] == ["lock"]
    with pool(tmp_path, line.split()[-1]) as mounted:
        agent = RealAgent(mounted / "data")
        agent.start()
        assert agent.stop() == 0


def test_an_agent_keeps_its_identity_when_the_pool_changes_its_inodes(tmp_path: Path) -> None:
    """A copy within the pool is still refused."""
    agent, seen = RealAgent(tmp_path / "pool" / "data", log=tmp_path / "log"), []
    for inodes in ("path-hash", "devino-hash"):
        with pool(tmp_path, f"cache.files=partial,use_ino,inodecalc={inodes}") as mounted:
            agent.start()
            try:
                seen.append((agent.directory.stat().st_ino, agent.call("GET", "/v1/members")[0]["id"]))
            finally:
                assert agent.stop() == 0
            assert "was copied or moved here" in refusal(shutil.copytree(agent.directory, mounted / inodes))
    assert [len(set(values)) for values in zip(*seen, strict=True)] == [2, 1]
