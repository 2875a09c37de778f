"""The `oom_score_adj` of an agent and its jobs."""

import os
import subprocess
from pathlib import Path

SHOW_SCORE = "cat /proc/self/oom_score_adj"


def score_of(pid):
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())


def may_lower_score():
    """Whether this machine lets an agent of the tests lower its score."""
    command = f"echo {max(-999, score_of(os.getpid()) - 500)} >/proc/self/oom_score_adj"
    return subprocess.run(["/bin/sh", "-c", command], capture_output=True, check=False).returncode == 0


def assert_is_job_score(score, agent_pid):
    """Check the scores of a job and its agent, which this process has started."""
    original = score_of(os.getpid())
    if may_lower_score():
        assert (score_of(agent_pid), score) == (min(original, max(-999, original - 500)), original)
    else:
        assert score_of(agent_pid) == original
        assert score > original or score == 1000
