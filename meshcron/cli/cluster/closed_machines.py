"""Explains the machines that accept no connections, for `members`, `install` and `join`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from meshcron.cli.base.screen import Screen
from meshcron.domain.closed_machines import Candidate, closed_note, lost_votes_warning
from meshcron.formats.api_constants import MEMBER_STATUS


def explain_closed(screen: Screen, members: Sequence[Mapping[str, Any]], mesh: Callable[[], Mapping[str, Any]]) -> None:
    """`members` is the response of `GET /v1/members`, and `mesh` returns that field of `GET /v1/`."""
    note = closed_note([member["Name"] for member in members if member["closed_ports"]])
    if not note:
        return
    screen.note(f"{note[0].upper()}{note[1:]}.")
    candidates = [
        Candidate(member["Name"], member["voter"], member["facts"], member["closed_ports"])
        for member in members
        if member["voter"] or (member["role"] != "worker" and MEMBER_STATUS.get(member["Status"]) == "alive")
    ]
    if warning := lost_votes_warning(candidates, on_etcd=mesh()["ledger"] == "etcd"):
        screen.warning(str(warning))
