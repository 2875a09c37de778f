"""The agent raises its own limit on open files, and its jobs keep the original limit."""

from __future__ import annotations

import os
import resource
import subprocess
import sys

import pytest

from meshcron.domain.model import Launch, Limits
from meshcron.runtime.processes.host.agent_limits import lowering, raise_limit, share
from meshcron.runtime.processes.launch import Planner, RunAsPolicy, Tools, User
from meshcron.runtime.processes.trampoline import ON_HOST

INFINITE = resource.RLIM_INFINITY


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """A list of fake (soft, hard) limits, of which the last is in effect."""
    held: list[tuple[int, int]] = []
    monkeypatch.setattr(resource, "getrlimit", lambda which: held[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda which, pair: held.append(pair))
    return held


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ((1024, 524_288), (5000, 524_288)),
        ((1024, 4096), (4096, 4096)),
        ((1024, INFINITE), (5000, INFINITE)),
        ((8000, 8000), (8000, 8000)),
        ((INFINITE, INFINITE), (INFINITE, INFINITE)),
    ],
)
def test_the_open_file_limit_is_raised_up_to_the_hard_limit(
    limits: list[tuple[int, int]], before: tuple[int, int], after: tuple[int, int]
) -> None:
    """The soft limit is never lowered, and `raise_limit` returns its previous value."""
    limits.append(before)
    assert raise_limit(5000) == before[0]
    assert limits[-1] == after


@pytest.mark.parametrize(("free", "part"), [(40, 10), (1000, 250), (60_000, 2000), (3, 1), (-1, 1)])
def test_only_a_fraction_of_the_free_file_descriptors_is_granted_to_one_caller(
    limits: list[tuple[int, int]], free: int, part: int
) -> None:
    """`share(4, 2000)` returns a quarter of the free descriptors, but at least 1 and at most 2000."""
    limits.append((len(os.listdir("/proc/self/fd")) + free, INFINITE))  # noqa: PTH208 - names only, no paths
    assert share(4, 2000) == part


def test_all_requested_file_descriptors_are_granted_if_the_open_file_limit_is_infinite(
    limits: list[tuple[int, int]],
) -> None:
    """An infinite limit is `RLIM_INFINITY`, which is -1 before Python 3.15. It must not be treated as a number of
    files."""
    limits.append((INFINITE, INFINITE))
    assert share(4, 2000) == 2000


def test_the_shell_of_a_job_gets_the_original_open_file_limit() -> None:
    """The agent raises its own limit on open files, and generates a `ulimit` command to undo that for jobs. In a real
    shell, this command lowers the soft limit and leaves the hard limit unchanged."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    done = subprocess.run(
        ["/bin/sh", "-c", lowering(100) + "ulimit -S -n; ulimit -H -n"], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["100", "unlimited" if hard == INFINITE else str(hard)]
    assert done.stderr == ""


def test_an_infinite_limit_is_passed_to_the_shell_as_unlimited() -> None:
    """A shell does not accept -1 as a limit."""
    assert lowering(INFINITE) == "ulimit -S -n unlimited; "


def test_the_trampoline_restores_the_original_open_file_limit_before_it_starts_the_job() -> None:
    """The agent raises its own limit on open files, and a job must not inherit that. The trampoline therefore runs
    `ulimit`, but only if the limit was raised."""
    launch = Launch(
        execution_id="a", command="date", shell=True, env={}, cwd="/", run_as_user="", payload="", nice=0,
        limits=Limits(),
    )  # fmt: skip
    user, tools = User("alice", 1000, 1000, "/home/alice"), Tools("", "", "")
    script = f"umask 077; {ON_HOST}"
    assert Planner(RunAsPolicy(), user, tools, 1024).plan(launch, "/f/a").argv[2] == "ulimit -S -n 1024; " + script
    assert Planner(RunAsPolicy(), user, tools).plan(launch, "/f/a").argv[2] == script


@pytest.mark.parametrize("closed", ["", ">&-", "<&- 2>&-", "<&- >&- 2>&-"])
def test_a_new_file_never_takes_the_descriptor_of_a_closed_standard_stream(closed: str) -> None:
    """The next opened file gets descriptor 3, whichever standard streams were closed at startup."""
    script = (
        "import os; from meshcron.runtime.processes.host import agent_limits as a; a.open_standard_streams(); "
        "a.open_standard_streams(); "
        "os._exit(os.open('/dev/null', os.O_RDONLY))"
    )
    done = subprocess.run(["/bin/sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-c", script], check=False)
    assert done.returncode == 3
