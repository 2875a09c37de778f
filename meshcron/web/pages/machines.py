"""The Machines page: the health of the cluster, a list of its machines and their activity, and invitations."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from math import cos, pi, sin
from typing import ClassVar

from meshcron.containment import attempt
from meshcron.domain.constants import DAY_US, MINUTE_US
from meshcron.domain.model import FACT_PREFIX, Execution, Status
from meshcron.domain.pauses import Paused
from meshcron.domain.quorum import Verdict
from meshcron.domain.results import FAILURES
from meshcron.errors import Forbidden
from meshcron.formats.invitation_code import COMMAND
from meshcron.pacing import paced
from meshcron.service.cluster_views import ALIVE, FAILED, AgentView, MemberView, cluster_verdict
from meshcron.service.service import Service
from meshcron.service.timeline import RunSummary, Window, run_of
from meshcron.web.page import Page, unknown_action
from meshcron.web.widgets import day, links, text
from meshcron.web.widgets.markup import Markup, join, tag

SKEW_MS_SHOWN = 250
"""The table marks a clock offset above this."""

NEWEST_MAX = 400
"""How many executions are read for a machine's row in the timeline. Failures are read separately, further back."""

LONG_US = MINUTE_US
"""A machine's row shows a successful run only if it took at least this long."""

MARKED = FAILURES | {"killed"}
"""A machine's row shows runs with these results, however short they were."""

MARGIN_US = 150 * MINUTE_US
"""The timeline ends this long after now, which leaves room for the label of the current time."""

RADIUS, WIDTH, HEIGHT = 80, 400, 270
GAP = 0.06
"""The gap at each end of a machine's arc, in radians."""

LABELS_MAX, LABEL_CHARS_MAX = 8, 12
"""The ring has room for this many names of this length."""


class MachinesPage(Page):
    """`/ui/machines`, and `/ui/machines?invitation=`, which shows a new invitation."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "admin"}
    HERE = "Machines"
    NEEDS_HEALTH = False  # it must show the machines whose version keeps the cluster from having a leader

    async def get(self) -> None:
        if sealed := self.query.text("invitation"):
            self._show_invitation(sealed)
            return
        service, times = self.context.service, self.times()
        members, problem, agent = (
            service.cluster.member_views(),
            service.cluster.why_not_ready(),
            service.cluster.agent_view(),
        )
        window = Window(times.now_us - DAY_US, times.now_us + MARGIN_US)
        issued = self.context.members.invitations() if self.may("admin") else ()
        has_standalone = bool(service.catalog.holders.by_job)
        self.show_page(
            "machines.html",
            "Machines",
            members=members,
            problem=problem,
            ring=ring(members),
            skewed=[
                member for member in members if member.status != FAILED and abs(member.clock_skew_ms) > SKEW_MS_SHOWN
            ],
            invitations=[
                invitation for invitation in issued if invitation.state(agent.fingerprint, times.now_us) == "open"
            ],
            activity={member.name: self._row(member, window, times) async for member in paced(members)},
            axis=day.axis(times, window),
            grid=day.grid(times, window),
            **summary(agent, members, problem, has_standalone=has_standalone),
            **machine_states(service, times.now_us),
        )

    async def post(self) -> None:
        """Creates an invitation or revokes one. No agent stores the code, so the redirect carries it, encrypted."""
        form = self.form()
        match form.get("do"):
            case "invite":
                invitation, code = await self.context.members.invite(self.caller)
                sealed = self.context.authenticator.tickets.seal(f"{invitation.id} {code}", self._form_key())
                self.go(links.page_url("machines", invitation=sealed))
            case "revoke":
                await self.context.members.revoke_invitation(self.caller, form.get("id", ""))
                self.go(links.page_url("machines"))
            case _:
                raise unknown_action()

    def _show_invitation(self, sealed: str) -> None:
        """Shows the code while its invitation is open, and only to the session that has created it."""
        self.check_role("admin")
        members, agent = self.context.members, self.context.service.cluster.agent_view()
        id_, _, code = self.context.authenticator.tickets.unseal(sealed, self._form_key()).partition(" ")
        if not id_:
            raise Forbidden("only the session that has created an invitation can see its code. Try: create another")
        invitation = next((invitation for invitation in members.invitations() if invitation.id == id_), None)
        self.show_page(
            "invitation.html",
            "Add a machine",
            invitation=invitation,
            is_open=invitation and invitation.state(agent.fingerprint, self.context.wall_clock_us()) == "open",
            command=f"{COMMAND} -",
            code=code,
            prerequisite=members.prerequisite(),
        )

    def _row(self, member: MemberView, window: Window, times: text.Times) -> Markup:
        runs = self._runs(member.name, times.now_us)
        stalled = {run.run_id for run in runs if run.status == "running" and member.status == FAILED}
        return day.row(runs, (), 0, times, window=window, stalled=stalled)

    def _runs(self, machine: str, now_us: int) -> list[RunSummary]:
        """The runs that were long, failed or were killed on a machine, newest first."""
        service = self.context.service
        since = {"agent": machine, "since_wall_us": now_us - DAY_US}
        newest = {execution.id: execution for execution in service.history(filters=since, limit=NEWEST_MAX)}
        found = dict(newest)
        if len(newest) == NEWEST_MAX:  # these queries pass over the failures of all machines
            older = since | {"until_wall_us": min(execution.scheduled_wall_us for execution in newest.values())}
            for status in MARKED:
                marked = service.history(filters=older | {"status": Status(status)}, limit=NEWEST_MAX)
                found |= {execution.id: execution for execution in marked}
        runs = []
        ordered = sorted(found.values(), key=lambda execution: (-execution.scheduled_wall_us, execution.run_id))
        for _, group in groupby(ordered, key=lambda execution: execution.run_id):
            executions: Sequence[Execution] = list(group)
            is_long, name = (
                any(_is_long(execution, now_us) for execution in executions),
                service.job_name(executions[0].uid),
            )
            if not is_long and all(execution.status not in MARKED for execution in executions):
                continue
            is_partial = any(execution.id not in newest for execution in executions)
            run = attempt(self.job_errors, name, self._run, name, executions, machine if is_partial else "", now_us)
            if run and (is_long or run.status in MARKED):
                runs.append(run)
        return runs

    def _run(self, name: str, executions: Sequence[Execution], machine: str, now_us: int) -> RunSummary:
        """The run of these executions. With `machine`, they may be only some of its attempts there."""
        if machine and self._is_retried(name):
            executions = self.job_cache.whole_run(executions, machine)
        return self.job_cache.resolved(run_of(executions, now_us), name)

    def _is_retried(self, name: str) -> bool:
        facts = self.context.service.catalog.named(name)
        return facts is not None and (facts.job.retries > 0 or facts.job.on_lost == "rerun")


def _is_long(execution: Execution, now_us: int) -> bool:
    return (
        bool(execution.started_wall_us)
        and (execution.finished_wall_us or now_us) - execution.started_wall_us >= LONG_US
    )


def summary(
    agent: AgentView, members: Sequence[MemberView], problem: str | None, *, has_standalone: bool = False
) -> dict[str, str]:
    """The health of the cluster in words. `problem`: why it accepts no writes."""
    verdict = cluster_verdict(agent, members)
    explanation = f"The leader is {verdict.leader}. Jobs that can run on several machines use those that are online."
    if problem:
        outlook = "Only standalone jobs start." if has_standalone else "No new runs start."
        explanation = f"{problem[:1].upper()}{problem[1:]}."
    elif agent.has_broken_link:
        outlook = "The cluster may not survive the loss of a voter."
    elif (losses := verdict.tolerated_losses) > 0:
        count = {1: "one", 2: "two"}.get(losses, str(losses))
        outlook = f"The cluster survives the loss of {count}{' more' if verdict.missing else ''}."
    else:
        outlook = f"The cluster stops if {' or '.join(verdict.online_candidates)} goes offline."
        explanation = _what_it_needs(on_etcd=agent.ledger == "etcd")
        if has_standalone:
            explanation += " Standalone jobs keep running."
    return {"headline": _headline(verdict, problem), "outlook": outlook, "explanation": explanation}


def _headline(verdict: Verdict, problem: str | None) -> str:
    """For example, `Healthy: 3 of 4 machines online, 1 asleep.`"""
    state = "Unavailable" if problem else "Degraded" if verdict.missing else "Healthy"
    asleep = f", {len(verdict.asleep)} asleep" if verdict.asleep else ""
    return f"{state}: {verdict.online} of {text.plural(verdict.total, 'machine')} online{asleep}."


def _what_it_needs(*, on_etcd: bool) -> str:
    if on_etcd:
        return "It needs etcd, and one machine that connects to etcd. With two, it survives the loss of one."
    return "It needs a majority of its voters. With three voters online, it survives the loss of one."


def machine_states(service: Service, now_us: int) -> dict[str, object]:
    """The variables of machine_state.html."""
    members = service.cluster.member_views()
    return {
        "offline": {member.name for member in members if member.status == FAILED},
        "leaving": {member.name for member in members if member.status not in {ALIVE, FAILED}},
        "paused": {member.name for member in members if pauses_of(service, member, now_us)},
    }


def host_tag(member: MemberView) -> dict[str, str]:
    """The built-in tag that selects only this machine. It is known even if the machine has not reported its tags."""
    return {f"{FACT_PREFIX}host": member.name}


def pauses_of(service: Service, member: MemberView, now_us: int) -> list[Paused]:
    """The active pauses of tags that select a machine."""
    attributes = host_tag(member) | member.facts
    return [pause for pause in service.pauses()[1] if pause.covers(now_us) and pause.selects(member.tags, attributes)]


def ring(members: Sequence[MemberView]) -> Markup:
    """Draws each machine as an arc of a ring, with the leader on top. Voters have a wider arc than the others."""
    ordered = sorted(members, key=lambda member: (not member.leader, not member.voter))
    has_labels = len(members) <= LABELS_MAX and all(len(member.name) <= LABEL_CHARS_MAX for member in members)
    online = f"{sum(member.status != FAILED for member in members)} of {len(members)}"
    marks = [_arc(member, at, len(ordered), has_label=has_labels) for at, member in enumerate(ordered)]
    marks.append(_label("big", WIDTH / 2, HEIGHT / 2, "middle", online))
    marks.append(_label("", WIDTH / 2, HEIGHT / 2 + 19, "middle", "online"))
    return tag("svg", marks, class_="ring", viewBox=f"0 0 {WIDTH} {HEIGHT}", role="img", aria_label=f"{online} online")


def _arc(member: MemberView, at: int, count: int, *, has_label: bool) -> Markup:
    share = 2 * pi / count
    angle, half = at * share, share / 2 - min(GAP, share / 8)
    (x1, y1), (x2, y2) = _point(angle - half, RADIUS), _point(angle + half, RADIUS)
    path = f"M{x1:.1f} {y1:.1f}A{RADIUS} {RADIUS} 0 {int(half > pi / 2)} 1 {x2:.1f} {y2:.1f}"
    absence = "asleep" if member.is_asleep else "offline" if member.status == FAILED else ""
    state = absence or member.role
    is_offline = member.status == FAILED and not member.is_asleep
    kind = f"{'voter' if member.voter else 'other'} {absence}".strip()
    arc = tag("path", tag("title", f"{member.name}: {state}"), class_=kind, d=path)
    if not has_label:
        return arc
    x, y = _point(angle, RADIUS + 18)
    anchor = "middle" if abs(sin(angle)) < 0.3 else "start" if sin(angle) > 0 else "end"
    y -= 3 + 13 * cos(angle)  # keeps both lines outside the ring
    return join(
        arc, _label("who", x, y, anchor, member.name), _label("act" if is_offline else "", x, y + 15, anchor, state)
    )


def _point(angle: float, radius: float) -> tuple[float, float]:
    """A point on a circle around the centre; angle 0 is on top."""
    return WIDTH / 2 + radius * sin(angle), HEIGHT / 2 - radius * cos(angle)


def _label(kind: str, x: float, y: float, anchor: str, content: str) -> Markup:
    return tag("text", content, class_=kind or None, x=f"{x:.1f}", y=f"{y:.1f}", text_anchor=anchor)
