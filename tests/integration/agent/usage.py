"""A command that uses CPU time and memory, and prints what it has measured itself."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Status
from tests.integration.agent.real_agent import wait_for

PROGRAM = r"""
$held = "x"; $held x= $ARGV[1] * 1e6;
do { $n++ for 1..10000; ($user, $system) = times } while $user + $system < $ARGV[0];
open STATUS, "/proc/self/status";
printf "%d %d", 1000 * ($user + $system), 1024 * (map /^VmHWM:\s*(\d+)/, <STATUS>)[0]
"""
"""Perl, because every user can run it, unlike the Python of the tests."""

FIGURES = ("cpu_ms", "peak_memory_bytes")


def costly(seconds=0.3, megabytes=150):
    """The work is done by a grandchild of the job's shell."""
    return f"( perl -e '{' '.join(PROGRAM.split())}' {seconds} {megabytes}; true ); true"


def figures(execution):
    return {key: execution[key] for key in FIGURES if key in execution}


def assert_measured(execution):
    """Assert that the figures of a `costly` command are within 20 % of its own."""
    own = dict(zip(FIGURES, map(int, execution["output"].split()), strict=True))
    assert figures(execution) == pytest.approx(own, rel=0.2)


def finished(agent, name, count=1):
    """Wait until a job has `count` executions that have ended, and return the last of them."""

    def ended():
        return [one for one in agent.executions(name) if Status(one["status"]).final][count - 1 :]

    return wait_for(ended, f"the end of {name}")[0]


def run(agent, name):
    """Run a job that is idle, and return its execution."""
    before = len(agent.executions(name))
    agent.call("POST", f"/v1/jobs/{name}/run")
    return finished(agent, name, before + 1)
