"""Reads the health and the database size of each member of etcd."""

from __future__ import annotations

import re
from contextlib import suppress

from msgspec import Struct

from meshcron.runtime.etcd.errors import Denied, EtcdError
from meshcron.runtime.etcd.gateway import Gateway, quoted


class MemberHealth(Struct, frozen=True, kw_only=True):
    """The state of one endpoint. A number is 0 and a text is empty if it is unknown."""

    endpoint: str
    problem: str = ""
    """Why the member cannot serve requests, such as "connection refused" or "no leader"; "" = it can."""
    version: str = ""
    size_bytes: int = 0
    """The size of the database file, to which the quota applies."""
    in_use_bytes: int = 0
    """The part of the file that `etcdctl defrag` would keep."""
    quota_bytes: int = 0
    alarms: tuple[str, ...] = ()
    """The active alarms of the whole cluster: NOSPACE, CORRUPT."""


class _Status(Struct, rename="camel"):
    version: str = ""
    db_size: int = 0
    db_size_in_use: int = 0
    db_size_quota: int = 0
    leader: int = 0
    errors: list[str] = []


def read_health(gateway: Gateway) -> tuple[MemberHealth, ...]:
    """Query each member once, in the order of the URL. Blocks, and reports errors in `problem`."""
    return tuple(_member(gateway, member) for member in range(len(gateway.settings.url.endpoints)))


def _member(gateway: Gateway, member: int) -> MemberHealth:
    endpoint = str(gateway.settings.url.endpoints[member])
    try:
        try:
            status = gateway.call_member(member, "maintenance/status", _Status)
        except Denied:  # some versions let only etcd's root user read the status
            status = _from_metrics(gateway.metrics(member))
    except EtcdError as error:
        return MemberHealth(endpoint=endpoint, problem=str(error))
    if not status.db_size_quota:  # the status has it since etcd 3.6
        with suppress(EtcdError):
            status.db_size_quota = _from_metrics(gateway.metrics(member)).db_size_quota
    return MemberHealth(
        endpoint=endpoint,
        problem="" if status.leader else "no leader",
        version=quoted(status.version),
        size_bytes=status.db_size,
        in_use_bytes=status.db_size_in_use,
        quota_bytes=max(status.db_size_quota, 0),
        alarms=tuple(sorted(set(re.findall(r"alarm:\s*([A-Z]+)", " ".join(status.errors))))),
    )


def _from_metrics(metrics: str) -> _Status:
    def number(name: str) -> int:
        found = re.search(rf"^etcd_{name} (\d{{1,20}}(\.\d+)?(e\+\d\d)?)$", metrics, re.MULTILINE | re.ASCII)
        return int(float(found[1])) if found else 0

    version = re.search(r'^etcd_server_version\{server_version="([^"]*)"', metrics, re.MULTILINE)
    return _Status(
        version=version[1] if version else "",
        db_size=number("mvcc_db_total_size_in_bytes"),
        db_size_in_use=number("mvcc_db_total_size_in_use_in_bytes"),
        db_size_quota=number("server_quota_backend_bytes"),
        leader=number("server_has_leader"),
    )
