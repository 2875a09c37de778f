"""The scores of the agent and its jobs, with stand-ins for /proc and the cgroups. vm/test_pressure.py has a kernel."""

import os
from pathlib import Path

import pytest

from meshcron.runtime.processes.host import oom

PAGE_BYTES = 4096


@pytest.fixture(autouse=True)
def _machine(tmp_path, monkeypatch):
    """An agent of 64 MiB on a machine with 16 GiB."""
    monkeypatch.setattr(oom, "OWN_PROCESS", tmp_path)
    monkeypatch.setattr(oom, "CGROUPS", tmp_path)
    monkeypatch.setattr(oom, "_PAGE_BYTES", PAGE_BYTES)
    monkeypatch.setattr(os, "sysconf", {"SC_PHYS_PAGES": (16 << 30) // PAGE_BYTES}.get)
    (tmp_path / "statm").write_text(f"0 {(64 << 20) // PAGE_BYTES} 0")


def job_score():
    scores = oom.OomScores()
    scores.protect_agent()
    return int(scores.job_statement().split()[1])


def refuse(*_):
    raise PermissionError


@pytest.mark.parametrize(("original", "lowered"), [(0, -500), (200, -300), (-900, -999), (-1000, -1000)])
def test_the_agent_lowers_its_score_and_jobs_get_the_original(tmp_path, original, lowered):
    (tmp_path / "oom_score_adj").write_text(f"{original}\n")
    assert (job_score(), int((tmp_path / "oom_score_adj").read_text())) == (original, lowered)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, 4),
        ({"oom_score_adj": 200}, 204),
        ({"oom_score_adj": 1000}, 1000),
        ({"cgroup": "0::/", "memory.max": 256 << 20}, 250),
        ({"cgroup": "0::/a/b", "a/b/memory.max": "max", "a/memory.max": 512 << 20}, 125),
        ({"cgroup": "5:cpu:/\n4:memory:/a", "memory/a/memory.limit_in_bytes": 256 << 20}, 250),
        ({"cgroup": "4:memory:/", "memory/memory.limit_in_bytes": 2**63}, 4),
    ],
)
def test_an_agent_that_may_not_lower_its_score_adds_its_size_to_that_of_jobs(tmp_path, monkeypatch, files, expected):
    for name, content in ({"oom_score_adj": 0} | files).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    monkeypatch.setattr(Path, "write_text", refuse)
    assert job_score() == expected


def test_jobs_start_unchanged_on_a_system_without_scores():
    scores = oom.OomScores()
    scores.protect_agent()
    assert (scores.job_statement(), scores.as_job(["true"])) == ("", ["true"])
