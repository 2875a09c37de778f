"""Computes and applies changes of the member list, so that a large cluster need not send the whole list each time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from zlib import crc32

from msgspec import json

from meshcron.formats.messages import MemberInfo, RosterChange, RosterNews


def change_since(before: Sequence[MemberInfo], news: RosterNews) -> RosterChange:
    """Return the message that turns the member list `before` into the list in `news`."""
    old = {member.node_id: member for member in before}
    return RosterChange(
        cluster=news.cluster,
        roster_index=news.roster_index,
        members=tuple(member for member in news.members if old.get(member.node_id) != member),
        removed=tuple(sorted(old.keys() - {member.node_id for member in news.members})),
        checksum=_checksum(news.members),
        origin=news.origin,
    )


def changed(before: Sequence[MemberInfo], change: RosterChange) -> tuple[MemberInfo, ...] | None:
    """Return the member list after `change`, or None if `before` lacks an earlier change."""
    members = {member.node_id: member for member in (*before, *change.members)}
    for node_id in change.removed:
        members.pop(node_id, None)
    after = tuple(sorted(members.values(), key=lambda member: member.number))
    return after if _checksum(after) == change.checksum else None


def _checksum(members: Iterable[MemberInfo]) -> int:
    """Return a checksum of the members' committed records. Addresses are left out, because each agent knows others."""
    records = [
        (
            member.node_id,
            member.name,
            member.number,
            member.public_key,
            member.voter,
            member.priority,
            member.can_vote,
            member.leaving,
            sorted(member.assigned_tags),
        )
        for member in members
    ]
    return crc32(json.encode(records))
