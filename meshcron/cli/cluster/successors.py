"""Explains why no machine can take over from one that leaves, for `members`, `leave` and `uninstall`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from meshcron.cli.base.screen import Screen
from meshcron.domain.diagnosis import tcp_ports
from meshcron.formats.api_constants import MEMBER_STATUS

Members = Sequence[Mapping[str, Any]]
"""The response of `GET /v1/members`."""


def staying(members: Members, removed: Collection[str]) -> Members:
    """The members that are not leaving. The agent may not know yet that those named in `removed` are."""
    return [
        member
        for member in members
        if member["Name"] not in removed and MEMBER_STATUS.get(member["Status"]) != "leaving"
    ]


def why_no_successor(others: Members, *, if_offline: str = "") -> str:
    """Why none of the members that stay can take over, and the remedy; "" if one can, or if none stays.

    `if_offline` continues the remedy if all are offline.
    """
    if not others:
        return ""
    online = [member for member in others if MEMBER_STATUS.get(member["Status"]) == "alive"]
    if not online:
        names = ", ".join(sorted(member["Name"] for member in others))
        return f"no other machine is online to take over. Start {names}{if_offline}"
    candidates = [member for member in online if member["role"] != "worker"]
    if not candidates:
        return "the other online machines are workers, so none can take over. Start or add a machine that may vote"
    if all(member["closed_ports"] for member in candidates):
        remedy = f"Allow inbound {tcp_ports(candidates[0]['closed_ports'])} on {candidates[0]['Name']}"
        return f"no other machine accepts connections, so none can take over. {remedy}"
    return ""


def warn_of_blocked_removal(screen: Screen, members: Members, removed: Collection[str] = ()) -> None:
    """Warn if the leader is leaving, and has no successor. Any other machine leaves its duties to the leader."""
    others = staying(members, removed)
    leader = next((member for member in members if member["leader"]), None)
    if leader is None or leader in others:
        return
    if why := why_no_successor(others):
        screen.warning(f"{leader['Name']} cannot finish leaving: {why}")
