"""The objects that all handlers of an agent share. routes.py creates them once."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

from msgspec import Struct, field

from meshcron.api.access.auth import Authenticator
from meshcron.api.access.ping_limits import PingLimits
from meshcron.api.access.revocations import Revocations
from meshcron.api.access.settings import ApiSettings
from meshcron.api.base.changes import Changes
from meshcron.api.base.followers import Followers
from meshcron.api.base.job_list import JobLists
from meshcron.api.base.shared_answers import SharedAnswers
from meshcron.domain.diagnosis import Diagnosis
from meshcron.domain.notices import ReceiverTestResult
from meshcron.service.admin.calendars import Calendars
from meshcron.service.admin.members import Members
from meshcron.service.admin.receivers import Receivers
from meshcron.service.admin.secrets import Secrets
from meshcron.service.admin.tokens import Tokens
from meshcron.service.forwarder import Forwarder
from meshcron.service.job_cache import JobCache
from meshcron.service.keyring import Keyring, Rotator
from meshcron.service.service import Service


class ErrorResponse(Struct, frozen=True):
    """The status, the `error` object and the additional headers of an error response."""

    status: int
    error: dict[str, object]
    headers: dict[str, str]

    @property
    def body(self) -> dict[str, object]:
        """The JSON body. `message` is repeated at the top level, where Dkron clients expect it."""
        return {"error": self.error, "message": self.error["message"]}


Diagnose = Callable[[], Awaitable[Diagnosis]]
"""Tests the connections of this agent."""

StreamBackup = Callable[[], AsyncGenerator[bytes]]
"""Starts a backup of this agent's data, and yields the bytes of the file."""


class Context(Struct, frozen=True, kw_only=True):
    """The service, settings, clocks and caches that handlers use."""

    service: Service
    settings: ApiSettings
    authenticator: Authenticator
    revocations: Revocations
    ping_limits: PingLimits
    refusal: Callable[[BaseException, Mapping[str, str]], ErrorResponse]
    """Converts an error and the request headers to a response (routes.py)."""
    wall_clock_us: Callable[[], int]
    monotonic: Callable[[], float]
    """Seconds."""
    job_lists: JobLists
    changes: Changes
    job_cache: JobCache
    shared: SharedAnswers
    headers: tuple[tuple[str, str], ...]
    """Sent with every response."""
    keyring: Keyring
    """Encrypts secrets and the credentials of receivers."""
    rotator: Rotator
    calendars: Calendars
    secrets: Secrets
    receivers: Receivers
    tokens: Tokens
    members: Members
    diagnose: Diagnose
    followers: Followers = field(default_factory=Followers)
    receiver_tests: dict[tuple[str, str], Sequence[ReceiverTestResult]] = field(default_factory=dict)
    """(receiver, id of the test) -> the results that the receiver's page shows, oldest first."""
    forwarder: Forwarder | None = None
    """Forwards requests to other agents; None in tests without a cluster."""
    backup: StreamBackup | None = None
