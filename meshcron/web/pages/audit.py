"""The pages of the audit log: all records, the changes of jobs, and the revert of a change."""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct

from meshcron.domain.tag_words import machine_of
from meshcron.pacing import paced
from meshcron.service.actions.reverts import preview, revert
from meshcron.service.caller import split_device
from meshcron.service.reads.audit import AuditEntry, search
from meshcron.service.reads.changes import job_changes
from meshcron.service.schema.query import Query
from meshcron.text.times import LAST, instant_us
from meshcron.web.page import Page
from meshcron.web.widgets import links
from meshcron.web.widgets.differences import definition_html, difference_html
from meshcron.web.widgets.markup import Markup
from meshcron.web.widgets.text import Times

COUNT = 50
VALUE_CHARS_MAX = 300

VERBS = {
    "backup": "backed up",
    "create": "added",
    "change": "changed",
    "delete": "removed",
    "tag": "changed the tags of",
    "rename": "renamed",
    "wake": "asked to wake",
    "run": "ran",
    "kill": "killed",
    "ping_url": "created a ping URL for",
    "seen": "acknowledged a failure or missed run of",
    "clear_history": "cleared the history of",
    "pause": "paused",
    "resume": "resumed",
}


class Sentence(Struct, frozen=True):
    """The words around the name of the changed object."""

    subject: str
    action: str
    ending: str = ""
    lists_fields: bool = False


class AuditPage(Page):
    """`/ui/audit?name=&who=&before=`."""

    NEEDS: ClassVar = {"GET": "admin"}
    HERE = "Settings"

    async def get(self) -> None:
        found = await search(self.context.service, self.query, COUNT + 1)
        self.show_page(
            "audit.html",
            "Audit log",
            changes=[
                (change, instant_us(change.at), sentence(change, self.times()), _values(change))
                async for change in paced(found[:COUNT])
            ],
            before=found[COUNT - 1].id if len(found) > COUNT else 0,
            asked={key: self.query.text(key) or "" for key in ("name", "who")},
            machine_of=machine_of,
            split_device=split_device,
        )


def sentence(change: AuditEntry, times: Times) -> Sentence:
    """Describes a change. The pause of a job is stored as an edit, and a join as the act of an invitation."""
    who, detail = change.user or change.who, f"({change.detail})" if change.detail else ""
    if change.action == "invitation.use":
        return Sentence(change.detail.removeprefix("by "), "joined with the invitation")
    if change.action == "job.change" and change.fields.keys() == {"paused_until"}:
        until = change.fields["paused_until"][1]
        if until is None:
            return Sentence(who, "resumed the job")
        return Sentence(who, "paused the job", "" if until == LAST else f"until {times.stamp(instant_us(until))}")
    return Sentence(who, action_text(change), detail, lists_fields=True)


def action_text(change: AuditEntry) -> str:
    """The words between the user and the name of the object, such as `removed the token`."""
    kind, _, verb = change.action.partition(".")
    cluster = "machine" if machine_of(change.name) else "machines with" if change.name else "cluster"
    nouns = {"cluster": cluster, "member": "machine", "secrets_key": "encryption key of the secrets"}
    if kind == "cluster_key":
        return "rotated the cluster key"
    return f"{VERBS.get(verb, verb)} the {nouns.get(kind, kind)}"


def _values(change: AuditEntry) -> Markup:
    is_edit = change.action == "job.change"
    return difference_html(change.fields) if is_edit else definition_html(change.fields, VALUE_CHARS_MAX)


class ChangesPage(Page):
    """`/ui/changes?name=&action=&before=`."""

    NEEDS: ClassVar = {"GET": "editor"}
    HERE = "Jobs"

    async def get(self) -> None:
        service, asked = self.context.service, {key: self.query.text(key) or "" for key in ("name", "action")}
        found = await job_changes(service, self.caller, self.query, COUNT + 1)
        self.show_page(
            "changes.html",
            "Recently deleted" if asked["action"] == "delete" else "Changes",
            changes=[
                (change, instant_us(change.at), difference_html(change.values)) async for change in paced(found[:COUNT])
            ],
            before=found[COUNT - 1].id if len(found) > COUNT else 0,
            asked=asked,
            exists=service.job_uid,
        )


class RevertPage(Page):
    """`/ui/changes/{id}`: shows what a revert would change, and asks."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}
    HERE = "Jobs"

    async def get(self, id_: str) -> None:
        plan = await preview(self.context.service, id_)
        verb, html = ("Revert", difference_html) if plan.revision else ("Restore", definition_html)
        self.show_page("revert.html", f"{verb} {plan.job.name}?", plan=plan, verb=verb, diff=html(plan.change.fields))

    async def post(self, id_: str) -> None:
        shown = Query({"revision": [self.form().get("revision", "").encode()]}).whole("revision")
        result = await revert(self.context.service, self.caller, id_, lambda _: shown)
        self.go(links.job_url(result.job.name))
