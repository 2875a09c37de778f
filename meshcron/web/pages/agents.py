"""The Agents page: shows the voters as a ring, and each agent with its load and its recent runs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import groupby
from math import cos, pi, sin
from typing import ClassVar

from msgspec import Struct

from meshcron.domain.commands import RemoveMember
from meshcron.domain.model import MINUTE_US, Execution, Status
from meshcron.domain.results import FAILURES
from meshcron.errors import InvalidRequest
from meshcron.service.cluster_views import ALIVE, MemberView
from meshcron.service.timeline import PAST_US, RunSummary, run_of
from meshcron.web.page import Page
from meshcron.web.widgets import day, links
from meshcron.web.widgets.markup import Markup, join, tag

SKEW_MS_SHOWN = 250
"""The page reports a clock skew above this."""

NEWEST_MAX = 400
"""How many executions are read for an agent's row in the day chart. Failures are read separately, further back."""

LONG_US = MINUTE_US
"""An agent's row shows a successful run only if it took at least this long."""

MARKED = FAILURES | {"killed"}
"""An agent's row shows runs with these results, however short they were."""

RADIUS, WIDTH, HEIGHT = 92, 400, 290
GAP = 0.07
"""The gap at each end of a voter's arc, in radians."""


class Workload(Struct, frozen=True):
    """An agent's row in the day chart."""

    name: str
    picture: Markup


class AgentsPage(Page):
    """`/ui/agents`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "admin"}
    HERE = "Agents"

    async def get(self) -> None:
        """All agents."""
        service, times = self.context.service, self.times()
        members = service.members()
        voters = [member for member in members if member.voter]
        votes, needed = sum(member.status == ALIVE for member in voters), len(voters) // 2 + 1
        pauses = [one for one in service.pauses()[1] if one.covers(times.now_us)]
        busy = []
        for member in members:
            busy.append(Workload(member.name, day.row(self._runs(member.name, times.now_us), (), 0, times)))
            await asyncio.sleep(0)  # the loop also schedules
        self.show_page(
            "agents.html",
            "Agents",
            members=members,
            paused={one.name for one in members if any(pause.selects(one.tags, one.facts) for pause in pauses)},
            voters=voters,
            votes=votes,
            needed=needed,
            ring=ring(members, needed),
            why_not=service.why_not_ready(),
            skewed=[member for member in members if abs(member.clock_skew_ms) > SKEW_MS_SHOWN],
            skew_shown=SKEW_MS_SHOWN,
            busy=busy,
            axis=day.axis(times),
            grid=day.grid(times),
        )

    async def post(self) -> None:
        """Asks for confirmation, then removes an agent from the cluster permanently."""
        form = self.form()
        name = form.get("name", "")
        match form.get("do"):
            case "ask":
                self.show_page("remove.html", "Remove", name=name)
            case "remove":
                await self.context.service.remove_member(RemoveMember(name=name, actor=self.actor))
                self.go(links.page_url("agents"))
            case _:
                raise InvalidRequest("do", "is not a button of this page")

    def _runs(self, agent: str, now_us: int) -> list[RunSummary]:
        """The runs that were long, failed or were killed on an agent, newest first."""
        service = self.context.service
        since = {"agent": agent, "since_wall_us": now_us - PAST_US}
        newest = {one.id: one for one in service.history(filters=since, limit=NEWEST_MAX)}
        found = dict(newest)
        for status in MARKED:
            marked = service.history(filters=since | {"status": Status(status)}, limit=NEWEST_MAX)
            found |= {one.id: one for one in marked}
        runs = []
        ordered = sorted(found.values(), key=lambda one: (-one.scheduled_wall_us, one.run_id))
        for _, group in groupby(ordered, key=lambda one: one.run_id):
            executions: Sequence[Execution] = list(group)
            is_long, name = any(_is_long(one, now_us) for one in executions), service.job_name(executions[0].uid)
            if not is_long and all(one.status not in MARKED for one in executions):
                continue
            if any(one.id not in newest for one in executions) and self._is_retried(name):
                executions = self.job_cache.whole_run(executions, agent)
            run = run_of(executions, now_us)
            if is_long or run.status in MARKED:
                runs.append(self.job_cache.mended(run, name))
        return runs

    def _is_retried(self, name: str) -> bool:
        facts = self.context.service.job_attributes(name)
        return facts is not None and (facts.job.retries > 0 or facts.job.on_lost == "rerun")


def _is_long(one: Execution, now_us: int) -> bool:
    return bool(one.started_wall_us) and (one.finished_wall_us or now_us) - one.started_wall_us >= LONG_US


def ring(members: Sequence[MemberView], needed: int) -> Markup:
    """Draws each voter as an arc of a ring, with the leader on top. A missing voter leaves a gap."""
    voters = [member for member in members if member.voter]
    first = next((at for at, member in enumerate(voters) if member.leader), 0)
    ordered = voters[first:] + voters[:first]
    votes = sum(member.status == ALIVE for member in voters)
    middle_x, middle_y = WIDTH / 2, HEIGHT / 2 + 6
    marks = [_vote(member, at, len(ordered)) for at, member in enumerate(ordered)]
    marks.append(_label("big", middle_x, middle_y - 4, "middle", f"{votes} of {len(voters)}"))
    marks.append(_label("", middle_x, middle_y + 15, "middle", f"votes, {needed} needed"))
    says = f"{votes} of {len(voters)} votes are there, {needed} are needed"
    return tag("svg", marks, class_="ring", viewBox=f"0 0 {WIDTH} {HEIGHT}", role="img", aria_label=says)


def _vote(member: MemberView, at: int, count: int) -> Markup:
    part = 2 * pi / count
    angle = at * part
    alive = member.status == ALIVE
    begin, end = _spot(angle - part / 2 + GAP, RADIUS), _spot(angle + part / 2 - GAP, RADIUS)
    large = int(part > pi + 2 * GAP)
    arc = f"M{begin[0]:.1f} {begin[1]:.1f}A{RADIUS} {RADIUS} 0 {large} 1 {end[0]:.1f} {end[1]:.1f}"
    x, y = _spot(angle, RADIUS + 20)
    side = "middle" if abs(sin(angle)) < 0.3 else "start" if sin(angle) > 0 else "end"
    up = 14 if side == "middle" and cos(angle) > 0 else -8 if side == "middle" else 0
    said = "leads" if member.leader else "votes" if alive else "missing"
    return join(
        tag("path", class_=f"vote{' leads' if member.leader else ''}{'' if alive else ' missing'}", d=arc),
        _label("who", x, y - up, side, member.name),
        _label("" if alive else "act", x, y - up + 15, side, said),
    )


def _spot(angle: float, radius: float) -> tuple[float, float]:
    """A place on a circle around the middle; angle 0 is on top."""
    return WIDTH / 2 + radius * sin(angle), HEIGHT / 2 + 6 - radius * cos(angle)


def _label(kind: str, x: float, y: float, anchor: str, said: str) -> Markup:
    return tag("text", said, class_=kind or None, x=f"{x:.1f}", y=f"{y:.1f}", text_anchor=anchor)
