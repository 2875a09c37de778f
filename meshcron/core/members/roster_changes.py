"""Computes and applies changes of the member list, so that a large cluster need not send the whole list each time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from zlib import crc32

from msgspec import json

from meshcron.formats.messages import MemberInfo, RosterChange, RosterNews


def change_since(before: Sequence[MemberInfo], news: RosterNews) -> RosterChange:
    """Return the message that turns the member list `before` into the list in `news`."""
    old = {one.node_id: one for one in before}
    return RosterChange(
        cluster=news.cluster,
        roster_index=news.roster_index,
        members=tuple(one for one in news.members if old.get(one.node_id) != one),
        removed=tuple(sorted(old.keys() - {one.node_id for one in news.members})),
        checksum=_checksum(news.members),
        origin=news.origin,
    )


def changed(before: Sequence[MemberInfo], change: RosterChange) -> tuple[MemberInfo, ...] | None:
    """Return the member list after `change`, or None if `before` lacks an earlier change."""
    members = {one.node_id: one for one in (*before, *change.members)}
    for node_id in change.removed:
        members.pop(node_id, None)
    after = tuple(sorted(members.values(), key=lambda one: one.number))
    return after if _checksum(after) == change.checksum else None


def _checksum(members: Iterable[MemberInfo]) -> int:
    """Return a checksum of the members' committed records. Addresses are left out, because each agent knows others."""
    records = [
        (
            one.node_id,
            one.name,
            one.number,
            one.public_key,
            one.voter,
            one.priority,
            one.can_vote,
            one.leaving,
            sorted(one.assigned_tags),
        )
        for one in members
    ]
    return crc32(json.encode(records))
