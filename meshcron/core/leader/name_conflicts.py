"""Warns in the leader's log of agents that cannot join because an online member has their name."""

from __future__ import annotations

from meshcron.core.effects import Alarm
from meshcron.core.members.members import KnownMembers
from meshcron.core.members.places import hosts_of
from meshcron.core.turn import Turn
from meshcron.domain.constants import MINUTE_US
from meshcron.formats.messages import Profile

WARN_EVERY_US = 10 * MINUTE_US
"""The minimum interval between two warnings about one name and address. The agent keeps asking."""

WARNINGS_MAX = 100
"""The maximum number of warnings in that interval: several rooms from one image."""


class NameConflicts:
    """Remembers the warnings of one leader term."""

    def __init__(self, known: KnownMembers) -> None:
        self._known = known
        self._warned_boot_us: dict[tuple[str, str], int] = {}

    def on_join_request(self, profile: Profile, turn: Turn) -> None:
        """Check the name in the join request of an agent that may not be a member."""
        holder = next((member for member in self._known.roster() if member.name == profile.name), None)
        if holder is None or self._known.member(profile.node_id) or not self._known.is_heard(holder.node_id, turn.now):
            return
        if holder.endpoint == profile.endpoint:
            return  # the member itself has just started over with an empty database
        now_us, address = turn.now.boot_us, next(iter(hosts_of(profile)), "")
        warned = self._warned_boot_us = {
            key: at_us for key, at_us in self._warned_boot_us.items() if now_us - at_us < WARN_EVERY_US
        }
        if (holder.name, address) not in warned and len(warned) < WARNINGS_MAX:
            warned[holder.name, address] = now_us
            text = f"the agent at {address} cannot join, because another machine is named {holder.name!r}"
            turn.at_once(Alarm("name_taken", f"{text}; give each machine its own name: meshcron config set name NAME"))
