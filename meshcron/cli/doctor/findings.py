"""The result of a check, and how a list of them is shown."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

import click

from meshcron.cli.base.screen import Screen, clean, terminal_width
from meshcron.cli.base.tables import GAP, READABLE_WIDTH, wrap
from meshcron.domain.diagnosis import TRY_DOCTOR, Diagnosis, Subject

Status = Literal["ok", "warning", "problem", "not_checked"]

CHECKS = tuple(
    "agent configuration ports multicast key clocks disk versions ledger quorum receivers jobs backup".split()
)
"""Every check, in the order of the output."""

NO_REPORT = "needs a report from the agent"
"""Why a check was skipped. The check `agent` says whether the agent did not respond, or refused the token."""

COLORS: dict[Status, str] = {"ok": "green", "warning": "yellow", "problem": "red", "not_checked": "cyan"}


class Finding(NamedTuple):
    """One result of a check. Warnings and problems always have a remedy."""

    check: str
    status: Status
    message: str
    remedy: str = ""


def counted(count: int, noun: str) -> str:
    """`1 job`, `2 jobs`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def without_own_name(text: str) -> str:
    """A message of the agent without its advice to run this command."""
    return text.removesuffix(f". {TRY_DOCTOR}")


def from_warnings(report: Diagnosis, subject: Subject, status: Status, remedy: str) -> Iterator[Finding]:
    """The warnings of `meshcron status` on a subject. `remedy` is for those that name no command."""
    for warning in report.warnings:
        if warning.subject == subject:
            yield Finding(subject, status, warning.text, warning.remedy or remedy)


def show(screen: Screen, findings: Sequence[Finding]) -> None:
    """Print the findings in the order of CHECKS, then a summary."""
    ordered = sorted(findings, key=lambda finding: CHECKS.index(finding.check))
    counts = {status: sum(finding.status == status for finding in ordered) for status in COLORS}
    value = {"findings": [finding._asdict() for finding in ordered], "counts": counts}
    screen.result(value, lambda: _print(ordered, counts))


def _print(findings: Sequence[Finding], counts: Mapping[Status, int]) -> None:
    status_width, check_width = max(map(len, COLORS)), max(map(len, CHECKS))
    indent = GAP.join((" " * status_width, " " * check_width, ""))
    room = max(terminal_width() - len(indent), READABLE_WIDTH) if terminal_width() else sys.maxsize
    for finding in findings:
        status = click.style(finding.status.replace("_", " ").ljust(status_width), fg=COLORS[finding.status])
        lines = wrap(clean(finding.message), room)
        if finding.remedy:
            lines += wrap(
                clean(f"{'Fix' if finding.status in {'warning', 'problem'} else 'Try'}: {finding.remedy}"), room
            )
        click.echo(GAP.join((status, finding.check.ljust(check_width), f"\n{indent}".join(lines))))
    problems, warnings = counted(counts["problem"], "problem"), counted(counts["warning"], "warning")
    click.echo(f"\n{problems}, {warnings}, {counts['not_checked']} not checked")
