"""What every handler of one agent shares; made once by app.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

from msgspec import Struct

from meshcron.api.auth import Authenticator
from meshcron.api.changes import Changes
from meshcron.api.job_cache import JobCache
from meshcron.api.job_list import JobLists
from meshcron.api.router import Router
from meshcron.api.settings import ApiSettings
from meshcron.api.shared_answers import SharedAnswers
from meshcron.forwarder_interface import Forwarder
from meshcron.notices import Message, Receiver, Trial
from meshcron.service import Service


class Refusal(Struct, frozen=True):
    """An error as an answer: status, headers of its own, and the object under `error`."""

    status: int
    error: dict[str, object]
    headers: dict[str, str]

    @property
    def body(self) -> dict[str, object]:
        """The answer's JSON. `message` stands at the top, too, where the clients of Dkron look for it."""
        return {"error": self.error, "message": self.error["message"]}


TryReceiver = Callable[[Message, Receiver], Awaitable[Sequence[Trial]]]
"""Has every agent that may lead send a test message."""


class Context(Struct, frozen=True, kw_only=True):
    """The agent behind the API, and what the API decides with."""

    router: Router
    service: Service
    settings: ApiSettings
    authenticator: Authenticator
    refusal: Callable[[BaseException, Mapping[str, str]], Refusal]
    """Error and headers of the request -> answer, the one mapping (app.py)."""
    wall_clock_us: Callable[[], int]
    monotonic: Callable[[], float]
    """Seconds."""
    job_lists: JobLists
    changes: Changes
    job_cache: JobCache
    shared: SharedAnswers
    headers: tuple[tuple[str, str], ...]
    """Sent with every answer."""
    try_receiver: TryReceiver
    forwarder: Forwarder | None = None
    """Other agents; None where this one is alone for good (tests)."""
