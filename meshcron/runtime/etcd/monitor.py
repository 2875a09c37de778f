"""Checks etcd for the operator: before an agent starts, while it runs, and for `meshcron doctor`. It writes nothing."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import structlog
from msgspec.structs import replace

from meshcron.core.ledger.etcd.checks import why_closed
from meshcron.domain.diagnosis import EtcdEndpoint, EtcdHealth
from meshcron.errors import WrongConfiguration
from meshcron.formats.etcd_values import RECOVERING
from meshcron.runtime.etcd.errors import EtcdError, ForeignPrefix, NewerLayout, QuotaExceeded, WrongKey
from meshcron.runtime.etcd.health import MemberHealth, read_health
from meshcron.runtime.etcd.journal import check_start, open_journal
from meshcron.runtime.etcd.performer import Performer
from meshcron.runtime.etcd.settings import EtcdSettings
from meshcron.runtime.tasks import next_check
from meshcron.text.etcd_url import EtcdUrl
from meshcron.vault import Vault

CHECK_SECONDS = 2.0
"""How long a check repeats its requests. An election in etcd usually takes less, so it is not reported as an outage."""

POLL_SECONDS = 1.0
"""The interval of checks while something is wrong."""

POLLS_WHILE_HEALTHY = 10
"""While all is well, etcd is checked once in this many intervals."""

log = structlog.get_logger("meshcron")


def refuse_wrong_start(settings: EtcdSettings, vault: Vault, cluster: str) -> None:
    """Raise StartRefused if a credential file is unusable, or if etcd has data that this agent must not use. Blocks.

    All other errors can pass or be fixed in etcd, so the agent starts and waits. `cluster` is as in `check_start`.
    """
    if settings.user:
        settings.password()
    if settings.url.tls:
        settings.tls_context()
    try:
        check_start(settings, vault, cluster, seconds=0)
    except (WrongKey, ForeignPrefix, NewerLayout) as error:
        raise WrongConfiguration(str(error)) from None
    except EtcdError:
        return


def examine(settings: EtcdSettings, vault: Vault) -> EtcdHealth:
    """Check etcd once, without an agent. Blocks."""
    with open_journal(settings, vault) as journal:
        members = read_health(journal.gateway)
    try:
        head = check_start(settings, vault, seconds=CHECK_SECONDS).head
    except EtcdError as error:
        return _health(settings.url, members, error)
    if head and head.closed not in ("", RECOVERING):  # the agent's next start completes a recovery
        return _health(settings.url, members, EtcdError(why_closed(head)))
    return _health(settings.url, members, None)


class Monitor:
    """Keeps the health of etcd up to date, and logs its changes."""

    def __init__(
        self, url: EtcdUrl, etcd: Performer, has_leader: Callable[[], bool], core_problem: Callable[[], str]
    ) -> None:
        """`core_problem` returns what the core has found wrong with etcd, such as a closed head, or ""."""
        self._url = url
        self._etcd = etcd
        self._has_leader = has_leader
        self._core_problem = core_problem
        self._checked = EtcdHealth(url=str(url))

    def health(self) -> EtcdHealth:
        """Return the result of the latest check. This needs no I/O."""
        if self._checked.problem:
            return self._checked
        if self._has_leader():
            return replace(self._checked, warning=self._core_problem() or self._checked.warning)
        return replace(self._checked, problem=self._core_problem())

    async def watch(self) -> None:
        """Check etcd until cancelled."""
        while True:
            await self._check()
            for _ in range(POLLS_WHILE_HEALTHY):
                await next_check(POLL_SECONDS)
                if self._checked.problem or self._etcd.error or not self._has_leader():
                    break

    async def _check(self) -> None:
        failure = None
        try:
            await self._etcd.check_access(CHECK_SECONDS)
        except EtcdError as error:
            failure = error
        members = await self._etcd.health()  # last, because etcd may have come back while the access was checked
        checked = replace(_health(self._url, members, failure), warning=self._etcd.lease_warning)
        before, self._checked = self._checked, checked
        _log_changes(before, self._checked)


def _health(url: EtcdUrl, members: Sequence[MemberHealth], error: EtcdError | None) -> EtcdHealth:
    endpoints = tuple(
        EtcdEndpoint(
            address=member.endpoint,
            problem=member.problem.partition("; ")[0],
            version=member.version,
            size_bytes=member.size_bytes,
            quota_bytes=member.quota_bytes,
        )
        for member in members
    )
    problem = str(error) if error else ""
    return EtcdHealth(
        url=str(url), problem=problem, quota_exceeded=isinstance(error, QuotaExceeded), endpoints=endpoints
    )


def _log_changes(before: EtcdHealth, after: EtcdHealth) -> None:
    if after.problem:
        if after.problem != before.problem:
            log.error("waiting for etcd", why=after.problem)
        return
    if before.problem:
        log.info("etcd is available again")
    known = set(before.warnings())
    for warning in after.warnings():
        if warning not in known:
            log.warning(warning)
