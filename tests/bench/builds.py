"""Checks out another commit, and verifies that the agents of each build run that build's code."""

from __future__ import annotations

import subprocess
from pathlib import Path

from agents import ROOT, running
from bench import Bench
from failed import Failed


def check_out(commit: str, directory: Path) -> None:
    """Clone a commit of this repository into `directory`. Raises Failed."""

    def git(where: Path, *args: str) -> str:
        return subprocess.run(["git", *args], cwd=where, capture_output=True, text=True, check=True).stdout.strip()

    try:
        found = git(ROOT, "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}")
        git(ROOT, "clone", "--shared", "--no-checkout", ".", str(directory))
        git(directory, "checkout", found)
    except OSError, subprocess.CalledProcessError:
        raise Failed(f"git cannot check out {commit!r}. Try: git log --oneline") from None


def compile_and_verify(bench: Bench) -> None:
    """Start one agent to fill the build's own bytecode cache, because compiling takes time and memory.

    The cache mirrors the path of each imported module. Raises Failed unless it shows that the agent imported meshcron
    from `bench.source` only, and not from an installed copy.
    """
    with running(bench.directory / "compiled", 1, bench.bytecode, bench.source):
        pass
    packages = (path.parents[1] for path in bench.bytecode.rglob("meshcron/cli/*.pyc"))
    found = {Path("/", package.parent.relative_to(bench.bytecode)) for package in packages}
    if found != {bench.source}:
        where = ", ".join(sorted(map(str, found))) or "nowhere"
        raise Failed(f"the agent must run the code in {bench.source}, but it compiled meshcron from {where}")
