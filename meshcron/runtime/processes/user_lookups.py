"""Looks up the users of jobs in threads, because a directory service such as LDAP can block for minutes."""

from __future__ import annotations

import errno
import os
import shlex
import time
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread

from meshcron import pam
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Launch
from meshcron.errors import InvalidRequest
from meshcron.runtime.processes.barrier import boot_us
from meshcron.runtime.processes.host.syscalls import shadow_expiry_day
from meshcron.runtime.processes.launch import DIRECTORY_REMEDY, User

WAIT_SECONDS_MAX = 60.0
"""How long a launch may hold its slot without a response. A client needs about 20 s to fail over to another server."""

WAIT_SECONDS_MIN = 1.0
"""Enough for a working lookup. It gets this long even at a start deadline, or when the agent stops."""

PAM_SECONDS_MAX = 5.0
"""How long to wait for PAM. After that the job starts, because an unreachable directory service must not stop it."""

_AUTH_ERROR = "7"
_PAM_REFUSALS = {
    "6": "permission denied",
    _AUTH_ERROR: "access denied",
    "12": "the password must be changed",
    "13": "the account has expired",
    "27": "the password has expired",
}
"""The results of pam_acct_mgmt that are a decision. The others are errors, such as a service that does not respond."""

type _Lookup = tuple[str, bool]
"""A user's name, and whether PAM is asked."""


def _account(name: str, pam_seconds: float) -> User | InvalidRequest | None:
    """Look up a user, and check that the account is open. With 0 seconds, PAM is not asked. Blocks."""
    if (user := User.named(name)) is None:
        return None
    expiry_day = shadow_expiry_day(name)
    if expiry_day is not None and 0 <= expiry_day <= time.time() // 86_400:
        remedy = f"delete the job, or renew the account: chage -E -1 {shlex.quote(name)}"
        return InvalidRequest("run_as_user", f"the account {name!r} has expired", remedy)
    result = pam.ask("account", name, pam_seconds) if pam_seconds and pam.service() else ""
    # Debian turns each error of pam_unix into this result, also if a directory service does not send the shadow entry.
    is_unavailable = result == _AUTH_ERROR and user.has_shadow and expiry_day is None
    if result in _PAM_REFUSALS and not is_unavailable:
        why = f"PAM does not allow cron jobs of {name!r}: {_PAM_REFUSALS[result]}"
        return InvalidRequest("run_as_user", why, "delete the job, or see the system log for the module that refuses")
    return user


def _lookup_of(launch: Launch) -> _Lookup:
    return launch.run_as_user, launch.checks_account


class UserLookups:
    """Holds launches until their user is looked up and checked. Equal lookups share a thread, and nothing is cached."""

    def __init__(self, done: Callable[[Launch, User | Exception | None], None]) -> None:
        """`done` is called on the event loop: with the user, with None if there is none, or with an error."""
        self._done = done
        self.waiting: dict[str, Launch] = {}
        self._timeouts: dict[str, TimerHandle] = {}
        self._threads: dict[_Lookup, Thread] = {}
        self._results: SimpleQueue[tuple[_Lookup, User | InvalidRequest | None]] = SimpleQueue()

    def add(self, launch: Launch, loop: AbstractEventLoop) -> None:
        """Look up the user of a launch, or join the lookup that is in progress."""
        name, lookup = launch.run_as_user, _lookup_of(launch)
        seconds = WAIT_SECONDS_MAX
        if launch.deadline_boot_us:
            left = (launch.deadline_boot_us - boot_us()) / SECOND_US
            seconds = min(seconds, max(left, WAIT_SECONDS_MIN))
        if lookup not in self._threads:
            pam_seconds = min(PAM_SECONDS_MAX, seconds / 2) if launch.checks_account else 0
            thread = Thread(target=self._look_up, args=(lookup, pam_seconds, loop), name="user-lookup", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the limit on threads is reached
                loop.call_soon(self._fail, launch.execution_id, OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)))
            else:
                self._threads[lookup] = thread
        error = InvalidRequest("run_as_user", f"the lookup of user {name!r} timed out", DIRECTORY_REMEDY)
        self.waiting[launch.execution_id] = launch
        self._timeouts[launch.execution_id] = loop.call_later(seconds, self._fail, launch.execution_id, error)

    def remove(self, execution_id: str) -> Launch | None:
        """Stop holding a launch, and return it. Its thread cannot be interrupted."""
        if timeout := self._timeouts.pop(execution_id, None):
            timeout.cancel()
        return self.waiting.pop(execution_id, None)

    def close(self) -> None:
        """Wait briefly for the lookups, and drop the launches that get no result. `done` is never called later."""
        until = time.monotonic() + WAIT_SECONDS_MIN
        for thread in self._threads.values():
            thread.join(until - time.monotonic())
        self._deliver()
        for execution_id in list(self.waiting):
            self.remove(execution_id)

    def _look_up(self, lookup: _Lookup, pam_seconds: float, loop: AbstractEventLoop) -> None:
        self._results.put((lookup, _account(lookup[0], pam_seconds)))
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        while not self._results.empty():
            lookup, user = self._results.get()
            del self._threads[lookup]
            for launch in list(self.waiting.values()):
                if _lookup_of(launch) == lookup and self.remove(launch.execution_id):
                    self._done(launch, user)

    def _fail(self, execution_id: str, error: Exception) -> None:
        if launch := self.remove(execution_id):
            self._done(launch, error)
