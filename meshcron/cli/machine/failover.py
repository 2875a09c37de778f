"""Warns of a setting that takes this machine's vote away, if the cluster then has no failover."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.local import ConnectionOptions, find
from meshcron.domain.closed_machines import VOTERS_MIN
from meshcron.domain.notices import is_sometimes_offline
from meshcron.formats.api_constants import MEMBER_STATUS
lazy from meshcron.cli.cluster.cluster import Member

REPLICAS_MIN = 2
"""The smallest number of replicas that survives the loss of one on etcd, where each replica can lead."""


def failover_warning(data_dir: Path, pending: Mapping[str, object]) -> str:
    """The warning for the values that the running agent gets at its restart; "" = none, or the agent cannot tell."""
    keys = [key for key in ("sometimes_offline", "when_idle") if pending.get(key)]
    is_worker = pending.get("voter") == "never"
    if not (keys or is_worker):
        return ""
    try:
        client = Client(find(ConnectionOptions(None, None, data_dir, {})))
        overview = client.get(url_path(""), wait_for_leader=False)
        members: list[Member] = client.get(url_path("members"), wait_for_leader=False)
    except Failure:
        return ""
    on_etcd = overview["mesh"]["ledger"] == "etcd"
    before = {member["Name"]: is_sometimes_offline(member["facts"]) for member in members if _may_vote(member)}
    own = overview["agent"]["name"]
    after = {name: sleeps or name == own for name, sleeps in before.items() if name != own or not is_worker}
    if not _has_failover(list(before.values()), on_etcd=on_etcd) or _has_failover(
        list(after.values()), on_etcd=on_etcd
    ):
        return ""
    needed = f"{REPLICAS_MIN} machines that are not workers" if on_etcd else f"{VOTERS_MIN} voters that are always on"
    undo = " ".join(["voter"] * is_worker + keys)
    return (
        f"failover ends when this agent restarts, because it needs {needed}. Only standalone jobs then start while "
        f"the leader is offline. To keep it, add a machine before the restart, or run: meshcron config unset {undo}"
    )


def _may_vote(member: Member) -> bool:
    is_staying = MEMBER_STATUS.get(member["Status"]) != "leaving"
    return is_staying and member["role"] != "worker" and not member["closed_ports"]


def _has_failover(sleeps: Sequence[bool], *, on_etcd: bool) -> bool:
    """`sleeps` has an item for each machine that may vote. Those that sleep vote only if all sleep."""
    return len(sleeps) >= REPLICAS_MIN if on_etcd else (sleeps.count(False) or len(sleeps)) >= VOTERS_MIN
