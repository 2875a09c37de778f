"""Builds jobs and members for the tests of advice rules, and reviews them with the real schedule parser."""

from types import SimpleNamespace

from meshcron.domain.model import HOST_TAG, OS_TAG
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.runtime.schedules import Schedules
from meshcron.service.advice.review import Review
from meshcron.service.cluster_views import ALIVE, MemberView
from meshcron.service.schema import forms

NOW = SimpleNamespace(wall_us=1_769_860_800_000_000)


def job(**fields):
    """Build a job from API fields."""
    return forms.job_form({"name": "dump", "schedule": "@daily", "command": "true"} | fields, None)


def member(name, *, voter=True, sleeps=False, tags=None, status=ALIVE):
    unused = {"address": "", "port": 0, "leader": False, "version": "", "running": 0}
    facts = {HOST_TAG: name, OS_TAG: "linux"} | ({SOMETIMES_OFFLINE: "true"} if sleeps else {})
    return MemberView(node_id=name, name=name, facts=facts, tags=tags or {}, status=status, voter=voter, **unused)


def review(members, *, hints=False, containers=None, unsaved=()):
    """Build a Review as seen by the first member. If `members` is empty, reading the member list fails."""
    cluster = SimpleNamespace(
        is_sometimes_offline=lambda: bool(members) and SOMETIMES_OFFLINE in members[0].facts,
        **({"member_views": lambda: members} if members else {}),
    )
    agent = SimpleNamespace(state=SimpleNamespace(named=lambda _: None, epoch=0))
    catalog, schedules = SimpleNamespace(named=lambda _: None), Schedules(agent, lambda: NOW)
    schedules.coming_of = lambda *_: ()
    service = SimpleNamespace(
        cluster=cluster,
        catalog=catalog,
        schedules=schedules,
        containers=containers,
        find_job=lambda _name: None,
        receivers=dict,
    )
    return Review(service, hints=hints, unsaved=unsaved)


def messages(members, patch=None, *, hints=False, **fields):
    """Return the advice messages for a write of a job with these fields."""
    found = review(members, hints=hints).of_write(job(**fields), patch)
    return [one.message("dump", "command") for one in found]


def command(advice):
    return advice.remedy_text("dump", "command")
