"""Reaps the orphaned processes of jobs, which would otherwise stay zombies.

The kernel makes them children of the agent, because the agent is a subreaper (prctl(2)).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from meshcron.runtime.processes.host.table import children

UNCLAIMED_SECONDS = 5.0
"""A zombie in the agent's own session is reaped after this time.

Code that starts a process waits on its pidfd or in a thread, and so normally reaps it within one event loop iteration.
"""

BEHIND_SECONDS = 1.0
"""How often to scan /proc while an unreaped child keeps waitid from reporting others.

A scan takes about 10 us per process.
"""


class Reaper:
    """Reaps the agent's child processes that have exited. For each one, the first matching rule applies:

    - If `ended(pid)` returns True, that callback has reaped the child.
    - If `unsure(pid)` returns True, the child may be a job whose start is not reported yet. It is checked again later.
    - A child outside the agent's Unix session is the orphan of a job, and is reaped at once.
    - Any other child is reaped after UNCLAIMED_SECONDS, so that the code that started it can wait for it first. Nobody
      waits for the children of a script that exec'ed the agent (`x & exec meshcron up`), or for their descendants.
    """

    def __init__(self, ended: Callable[[int], bool], unsure: Callable[[int], bool], now: Callable[[], float]) -> None:
        """`now` returns monotonic seconds."""
        self._ended = ended
        self._unsure = unsure
        self._now = now
        self._alone: dict[tuple[int, int], float] = {}
        """When each zombie in the agent's own session was first seen, by (pid, start time)."""
        self._behind_at = 0.0
        self._expected: set[int] = set()

    def expect(self, pid: int) -> None:
        """Reap this child as soon as it has exited, even while an unknown child hides it from waitid."""
        self._expected.add(pid)

    def look(self) -> bool:
        """Reap the children that have exited. Returns False if the agent has no children at all."""
        for pid in list(self._expected):
            self._reap(pid)
        while True:
            try:
                found = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return False
            if found is None:
                return True
            if self._ended(found.si_pid):
                continue
            if self._unsure(found.si_pid):
                return True
            if os.getsid(found.si_pid) == os.getsid(0):
                # waitid keeps returning this child until it is reaped, which hides the others.
                if self._now() >= self._behind_at:
                    self._behind_at = self._now() + BEHIND_SECONDS
                    with suppress(OSError):  # out of descriptors: the next check tries again
                        self._scan_zombies()
                return True
            self._reap(found.si_pid)

    def _reap(self, pid: int) -> None:
        with suppress(ChildProcessError):
            if not os.waitpid(pid, os.WNOHANG)[0]:
                return
        self._expected.discard(pid)

    def _scan_zombies(self) -> None:
        """Find the agent's zombie children in /proc, and reap them.

        A zombie in the agent's own Unix session is reaped only after UNCLAIMED_SECONDS.
        """
        now, own, before = self._now(), os.getsid(0), self._alone
        self._alone = {}
        for stat in children():
            if stat.state != "Z" or self._ended(stat.pid) or self._unsure(stat.pid):
                continue
            which = stat.pid, stat.start
            since = before.get(which, now)
            if stat.session == own and now - since < UNCLAIMED_SECONDS:
                self._alone[which] = since
            else:
                self._reap(stat.pid)
