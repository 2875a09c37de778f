"""The checks of the cluster: clocks, versions, ledger, quorum, receivers and backup."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from meshcron.cli.base import times
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.screen import listed
from meshcron.cli.doctor.findings import Finding, counted, from_warnings, without_own_name
from meshcron.cli.doctor.network import others, remedy_for_unheard_voters
from meshcron.domain.backups import BACKUP_AGE_US_MAX
from meshcron.domain.diagnosis import Diagnosis, EtcdHealth, MachineReport
from meshcron.domain.notices import SWITCHED_OFF_VOTERS, receiver_remedy
from meshcron.domain.quorum import Verdict, verdict_on
from meshcron.domain.reasons import sleep_words
from meshcron.domain.versions import pending_restart, refused_warning
from meshcron.formats.messages import HOW_TO_REJOIN, REMOVED
from meshcron.systemd import see_log
from meshcron.text import durations
from meshcron.text.clocks import wrong_clock

NTP_REMEDY = 'enable time synchronization on {}, for example with "timedatectl set-ntp true"'

OUTSIDE_CHECK = (
    "meshcron notify add check https://hc-ping.com/UUID --only-named, and give a frequent job --notify check"
)


def check_clocks(report: Diagnosis) -> Iterator[Finding]:
    """Compare the clocks of all machines that send heartbeats to the agent."""
    reporting = [machine for machine in report.machines if machine.clock_ahead_ms is not None]
    wrong = [machine for machine in reporting if machine.clock_error_ms]
    offsets_ms = [machine.clock_ahead_ms or 0 for machine in reporting]
    spread = durations.compact(1000 * (max(offsets_ms, default=0) - min(offsets_ms, default=0)))
    voters = [machine.name for machine in report.machines if machine.voter]
    for machine in wrong:
        suspects = f"{voters[0]} and {machine.name}" if len(voters) == 1 else machine.name
        message = wrong_clock(machine.name, 1000 * machine.clock_error_ms, voters)
        yield Finding("clocks", "problem", message, NTP_REMEDY.format(suspects))
    if not report.clocks_agree:
        message = (
            f"the clocks of {listed(machine.name for machine in reporting)} differ by up to {spread}, "
            "and no majority agrees"
        )
        yield Finding("clocks", "problem", message, NTP_REMEDY.format("all machines"))
    elif len(reporting) < 2:
        yield Finding("clocks", "not_checked", "there is no other clock to compare with")
        return
    elif not wrong:
        yield Finding("clocks", "ok", f"the clocks of {len(reporting)} machines differ by at most {spread}")
    if silent := [machine.name for machine in report.machines if machine.clock_ahead_ms is None]:
        yield Finding("clocks", "not_checked", f"no heartbeat from {listed(silent)}")


def _version_order(version: str) -> list[int]:
    """The sort key of a version. As text, 0.10.0 would come before 0.9.0."""
    return [int(number) for number in re.findall(r"[0-9]{1,9}", version.partition("+")[0])]


def check_versions(report: Diagnosis, installed: str | None) -> Iterator[Finding]:
    """`installed`: the version of this command, if the agent is on the same machine."""
    names = {report.version: [report.name]}
    for machine in others(report):
        names.setdefault(machine.version, []).append(machine.name)
    unknown = names.pop("", [])
    if installed and (restart := pending_restart(installed, report.version)):
        yield Finding("versions", "warning", *restart)
    versions = "; ".join(f"{version} on {listed(names[version])}" for version in sorted(names, key=_version_order))
    protocols = {machine.protocol for machine in report.machines if machine.version}
    refused = [machine.name for machine in report.machines if machine.refused]
    yield from (Finding("versions", "problem", *refused_warning(name)) for name in refused)
    if report.held_back:
        message = f"{report.held_back}. Versions: {versions}" if len(names) > 1 else report.held_back
        yield Finding("versions", "warning", message, report.held_back_remedy)
    if refused or report.held_back:
        return
    if len(names) > 1 and len(protocols) == 1:
        yield Finding("versions", "ok", f"the version numbers differ, but the protocol is the same: {versions}")
    elif len(names) > 1:
        remedy = "upgrade the older machines; new features are unavailable until then"
        yield Finding("versions", "warning", f"the machines run different versions: {versions}", remedy)
    elif installed in {None, report.version}:
        yield Finding("versions", "ok", f"meshcron {report.version} on {listed(names[report.version])}")
    if unknown:
        yield Finding("versions", "not_checked", f"no heartbeat from {listed(unknown)}")


def check_ledger(report: Diagnosis) -> Iterator[Finding]:
    """Which ledger the cluster uses, and whether the agent can use it."""
    if report.etcd:
        yield from check_etcd(report.etcd)
    elif report.on_etcd:
        remedy = "run this command on a machine that is not a worker"
        yield Finding("ledger", "not_checked", "the cluster uses etcd, to which a worker does not connect", remedy)
    else:
        yield Finding("ledger", "ok", "the agents replicate their own log (embedded)")


def check_etcd(etcd: EtcdHealth) -> Iterator[Finding]:
    """Report the health of etcd and the use of its quota."""
    warnings = list(etcd.warnings())
    for text in warnings:  # the API has each with its remedy in one text
        message, _, remedy = text.partition("; ") if "; " in text else text.partition(": ")
        yield Finding("ledger", "problem" if etcd.problem else "warning", message, remedy or "see the agent's log")
    if not warnings:
        yield Finding("ledger", "ok" if etcd.endpoints else "not_checked", f"{etcd.url}: {etcd.summary()}")
    if etcd.endpoints and not etcd.problem and not etcd.fullest:
        message = "etcd does not report a quota. It must compact its history (--auto-compaction-retention)"
        yield Finding("ledger", "not_checked", message)


def check_quorum(report: Diagnosis, *, has_other_problem: bool) -> Iterator[Finding]:
    """Whether there is a leader, and whether the cluster survives the loss of a machine.

    It yields one verdict, the first that applies: not ready, machines are missing, too few voters, or healthy. A
    warning about voters that sleep may precede the last three.
    """
    if report.why_no_writes:
        yield _not_ready(report, has_other_problem=has_other_problem)
        return
    if not report.on_etcd:
        yield from _sleeping_voters(report.machines)
    verdict = _verdict(report)
    if verdict.missing:
        yield _missing_machines(verdict, on_etcd=report.on_etcd)
    elif verdict.no_failover:
        yield Finding("quorum", "warning", *verdict.no_failover)
    else:
        yield _healthy(verdict, on_etcd=report.on_etcd)


def _verdict(report: Diagnosis) -> Verdict:
    return verdict_on(report.machines, on_etcd=report.on_etcd, has_broken_link=report.has_broken_link)


def _not_ready(report: Diagnosis, *, has_other_problem: bool) -> Finding:
    """The problem of an agent that accepts no writes."""
    if report.etcd and report.why_no_writes == report.etcd.problem:  # `check_etcd` shows that problem in full
        remedy = 'follow the advice of the "ledger" check'
        return Finding("quorum", "problem", "not ready: this agent cannot use etcd", remedy)

    if REMOVED in report.why_no_writes:  # the other machines may well be running
        remedy = f'retire it with "meshcron uninstall". To add it again, {HOW_TO_REJOIN}'
        return Finding("quorum", "problem", f"not ready: {report.why_no_writes}", remedy)

    if any(machine.refused and machine.voter for machine in report.machines):
        remedy = 'follow the advice of the "versions" check'
        return Finding("quorum", "problem", f"not ready: {without_own_name(report.why_no_writes)}", remedy)

    if has_other_problem:
        first_step = "fix the problems above first"
    elif report.on_etcd:
        first_step = "check again in a few seconds"
    else:
        first_step = "start the other machines"
    remedy = f"{first_step}; {see_log()} of the agent"

    if not report.on_etcd:
        if if_they_run := remedy_for_unheard_voters(report):
            remedy += f". {if_they_run}"
        # An offline voter that lacks `sometimes_offline` may be a desktop that is switched off every night.
        always_on = [machine for machine in report.machines if machine.voter and not machine.sometimes_offline]
        if any(not voter.online for voter in always_on):
            remedy += f". {SWITCHED_OFF_VOTERS}"
    return Finding("quorum", "problem", f"not ready: {without_own_name(report.why_no_writes)}", remedy)


def _missing_machines(verdict: Verdict, *, on_etcd: bool) -> Finding:
    """Warn of machines that should be online, but are not."""
    names = listed(verdict.missing)
    message = f"{_online_summary(verdict)}; offline: {names}"
    # With two of three voters online, the next loss stops the cluster. With a single voter, that is always so, and
    # the missing machines change nothing.
    if verdict.tolerated_losses <= 0 and len(verdict.candidates) != 1:
        next_loss = "the leader" if on_etcd else "another voter"
        message += f". The loss of {next_loss} stops all but standalone jobs"

    if set(verdict.missing) <= set(verdict.refused):  # they need an upgrade, so starting them would not help
        remedy = 'follow the advice of the "versions" check'
    else:
        remedy = f"start {names}, or remove a machine that is permanently lost: meshcron members rm NAME"
    return Finding("quorum", "warning", message, remedy)


def _healthy(verdict: Verdict, *, on_etcd: bool) -> Finding:
    """Say which losses the cluster survives. If it survives none, as with a single machine, promise nothing."""
    message = _online_summary(verdict)
    if not on_etcd and len(verdict.candidates) == 1 < verdict.total:  # for example, a server and two workers
        message += ". It is the only voter, so only standalone jobs start while it is offline"
    elif verdict.tolerated_losses > 0:
        noun = "machine" if on_etcd else "voter"
        message += f". The cluster survives the loss of {counted(verdict.tolerated_losses, noun)}"
    return Finding("quorum", "ok", message)


def _online_summary(verdict: Verdict) -> str:
    """For example, `3 of 4 machines online (laptop is asleep), the leader is db1`."""
    summary = f"{verdict.online} of {counted(verdict.total, 'machine')} online"
    if asleep := [name for name in verdict.asleep if name not in verdict.missing]:
        summary += f" ({sleep_words(asleep)})"
    return f"{summary}, the leader is {verdict.leader or 'unknown'}"


def _sleeping_voters(machines: Sequence[MachineReport]) -> Iterator[Finding]:
    """Warn of voters that are sometimes offline, while another machine could have their votes."""
    sleeping = sorted(machine.name for machine in machines if machine.voter and machine.sometimes_offline)
    always_on = [
        machine.name for machine in machines if machine.can_vote and not (machine.sometimes_offline or machine.closed)
    ]
    if sleeping and always_on:
        message = (
            f"sometimes offline, but still voting: {listed(sleeping)}. Only standalone jobs start without a majority"
        )
        remedy = f"keep all machines online for a minute. The votes then move to {listed(always_on)}"
        yield Finding("quorum", "warning", message, remedy)


def check_receivers(report: Diagnosis, client: Client) -> Iterator[Finding]:
    """Whether each receiver is set up correctly, and whether its last notification arrived. This sends nothing."""
    failing = list(from_warnings(report, "receivers", "problem", "meshcron notify ls"))
    yield from failing
    receivers = client.get(url_path("notify"), wait_for_leader=False)
    if not receivers:
        message = "there is no receiver, so nobody is notified of failures"
        yield Finding("receivers", "warning", message, "meshcron notify add NAME ADDRESS")
    candidates = _verdict(report).candidates
    if (
        receivers
        and not failing
        and len(candidates) == 1
        and not any(receiver["kind"] == "ping" for receiver in receivers)
    ):
        message = f"if {candidates[0]} fails while no other machine is online, only an outside check can notify you"
        yield Finding("receivers", "ok", message, OUTSIDE_CHECK)
    for receiver in receivers:
        last, repair = receiver["last"], receiver_remedy(receiver["name"])
        if receiver["given_up"] and not (last and last["error"]):
            lost = f"{receiver['name']} has missed {counted(receiver['given_up'], 'notification')}"
            yield Finding("receivers", "warning", lost, "meshcron history --problems")
        elif not last:
            unused = f"{receiver['name']} has had no notification yet (tests do not count, nor does the event setup)"
            yield Finding("receivers", "not_checked", unused)
        elif not last["error"]:
            yield Finding("receivers", "ok", f"{receiver['name']} accepted its last notification")
        elif not failing:  # a non-replica has no warnings about receivers
            yield Finding("receivers", "problem", f"notifications to {receiver['name']} fail: {last['error']}", repair)
        for warning in receiver.get("warnings", ()):  # the API has each with its remedy in one text
            problem, _, remedy = warning.partition(". Try: ")
            yield Finding("receivers", "warning", f"{receiver['name']}: {problem}", remedy or "meshcron members")


def check_backup(client: Client, now_us: int) -> Iterator[Finding]:
    """Warn if the last backup is old or missing."""
    mesh = client.get(url_path(""), wait_for_leader=False)["mesh"]
    remedy = "meshcron backup FILE, and keep the file on another machine"
    last_us = times.read(mesh["last_backup"])
    if not mesh["applied_index"]:
        yield Finding("backup", "not_checked", "this agent has no record of backups", "run this command on a voter")
    elif last_us is None:
        yield Finding("backup", "warning", "the cluster has never been backed up", remedy)
    else:
        message = f"the last backup is {durations.compact(max(0, now_us - last_us))} old"
        is_old = now_us - last_us > BACKUP_AGE_US_MAX
        yield Finding("backup", "warning", message, remedy) if is_old else Finding("backup", "ok", message)
