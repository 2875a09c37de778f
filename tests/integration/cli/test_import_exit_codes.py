"""The remedies that `import crontab` proposes for lines whose exit code is not 0 in normal operation."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cli.real_api import Cli, api, cli, data  # noqa: F401
from tests.integration.cli.test_give_back import Machine

TEXT = r"""MAILTO=""
0 3 * * 0 [ "$(date +\%d)" -le 07 ] && scrub
0 4 * * * test -e '/run/a flag' && flock -n /run/sync.lock sync
0 5 * * * flock -n /run/disk.lock backup
0 6 * * * flock -w 0 /run/disk.lock prune
0 7 * * * test -x /bin/tidy && /bin/tidy
SHELL=/bin/bash
0 8 * * * [[ -e /run/flag ]] && report
"""

CORRECTED = {
    ("0 3 * * SUN#1", "scrub", "allow", ""),
    ("0 4 * * *", "if test -e '/run/a flag'; then flock -n /run/sync.lock sync; fi", "forbid", ""),
    ("0 5 * * *", "flock -n /run/disk.lock backup", "forbid", "run-disk-lock-agent1"),
    ("0 6 * * *", "flock -w 0 /run/disk.lock prune", "forbid", "run-disk-lock-agent1"),
    ("0 7 * * *", "test -x /bin/tidy && /bin/tidy", "allow", ""),
    ("0 8 * * *", "/bin/bash -c 'if [[ -e /run/flag ]]; then report; fi'", "allow", ""),
}


@pytest.fixture
def machine(cli: Cli, tmp_path: Path) -> Iterator[Machine]:  # noqa: F811
    yield Machine(cli, tmp_path / "tab")
    if names := [job["name"] for job in data(cli("ls", "agent1", "--json"))]:
        cli("rm", *names)


def plan(machine: Machine, *options: str, dialect: str = "debian") -> str:
    cron = () if "--dialect" in options else ("--dialect", dialect)
    return machine.import_(str(machine.file), "--user", "root", *cron, *options)


@pytest.mark.parametrize("dialect", ["debian", "cronie"])
@pytest.mark.parametrize("first", [(), ("--take-over",)])
def test_pasted_remedies_correct_the_jobs_and_they_still_belong_to_their_lines(
    machine: Machine, first: tuple[str, ...], dialect: str
) -> None:
    """The remedies are pasted before or after the take-over. No job is added twice, and all are given back."""
    machine.file.write_text(TEXT)
    printed = plan(machine, *first, "--no-standalone", dialect=dialect)
    assert "a run fails if its exit code is not 0" in printed
    again = plan(machine, "--dry-run", "--no-standalone", dialect=dialect)
    remedies = [line.partition("Try: meshcron ")[2] for line in printed.split("\n") if "Try: " in line]
    assert [remedy in again for remedy in remedies] == [True] * 6
    for remedy in remedies:
        machine.run(*shlex.split(remedy))
    printed = plan(machine, "--take-over", dialect=dialect)
    assert ("Try: " in printed, "Debian's rules" in printed) == (False, False)
    jobs = data(machine.run("ls", "agent1", "--json"))
    assert {(job["schedule"], job["command"], job["concurrency"], job.get("lock") or "") for job in jobs} == CORRECTED
    assert len(machine.enabled()) == len(jobs) == len(CORRECTED)
    plan(machine, "--give-back", dialect=dialect)
    assert (machine.file.read_text(), machine.enabled()) == (TEXT, [])


@pytest.mark.parametrize(
    ("lines", "options", "remark"),
    [
        ("@daily [[ -e flag ]] && work", (), "Debian's sh does not know [[, so the condition is never true"),
        ("@daily [ $(date +\\%a) == Sun ] && work", (), "Debian's sh does not know =="),
        ("@daily bash -c '[[ -e flag ]] && work'", (), "then work; fi"),
        ("TZ=Asia/Tokyo\n0 3 * * 0 [ $(date +\\%d) -le 7 ] && work", (), "then work; fi"),
        ("@daily work 2>&1 | grep -Ev 'a|b'", (), "Remove the filter"),
        ("@daily flock -n a one\n@daily flock -n a two", (), "Add -E 0 to flock"),
        ("@daily flock -n a work", ("--dialect", "busybox"), ""),
        ("@reboot flock -n a work", (), ""),
        ("SHELL=/usr/bin/fish\n@daily test -e flag && work", (), ""),
    ],
)
def test_the_remedy_depends_on_the_shell_and_the_settings_of_a_line(
    machine: Machine, lines: str, options: tuple[str, ...], remark: str
) -> None:
    machine.file.write_text(f"{lines}\n")
    printed = plan(machine, "--dry-run", *options).partition("Unlike under cron")[0]
    assert remark in printed if remark else "run fails" not in printed
