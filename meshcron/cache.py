"""The in-memory cache, and a wrapper that lets concurrent tasks share one computation."""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass


class Cache[Key: Hashable, Value]:
    """A cache that evicts the least recently used value when it is full.

    Each value is stored with a `version`: the inputs that it was computed from, or None if the key determines it.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._entries: OrderedDict[Key, tuple[object, Value]] = OrderedDict()

    def get(self, key: Key, version: object = None) -> Value | None:
        """The cached value; None if there is none for this version."""
        entry = self._entries.get(key)
        if entry is None or entry[0] != version:
            return None
        self._entries.move_to_end(key)
        return entry[1]

    def put(self, key: Key, version: object, value: Value) -> Value:
        """Stores a value and returns it."""
        self._entries[key] = (version, value)
        self._entries.move_to_end(key)
        if len(self._entries) > self._capacity:
            self._entries.popitem(last=False)
        return value


@dataclass
class _Computation[Value]:
    result: asyncio.Future[Value]
    expires: float = math.inf


class SharedResults[Key: Hashable, Value]:
    """Caches the results of coroutines. Tasks that ask while a result is being computed wait for that result."""

    def __init__(self, capacity: int, monotonic: Callable[[], float], max_age: Callable[[float], float]) -> None:
        """`max_age` takes the seconds that a computation took, and returns how long after its start it expires."""
        self._cache: Cache[Key, _Computation[Value]] = Cache(capacity)
        self._monotonic = monotonic
        self._max_age = max_age

    async def get(
        self, key: Key, version: object, compute: Callable[[], Awaitable[Value]], *, refresh: bool = False
    ) -> Value:
        """The cached result, or the result of `compute`. `refresh` always computes it.

        An error is raised in all waiting tasks and is not cached. If the computing task is cancelled, a waiting task
        takes over.
        """
        while not refresh and (known := self._cache.get(key, version)) and self._monotonic() < known.expires:
            if not known.result.done():
                await asyncio.wait([known.result])  # unlike a plain await, this never cancels the shared future
            if not known.result.cancelled():
                return known.result.result()
        started = self._monotonic()
        own = self._cache.put(key, version, _Computation(asyncio.get_running_loop().create_future()))
        try:
            own.result.set_result(await compute())
            own.expires = started + self._max_age(self._monotonic() - started)
        except Exception as error:  # noqa: BLE001 - raised below, and in all waiting tasks
            own.result.set_exception(error)
            own.expires = -math.inf
        finally:
            if own.result.cancel():  # it was still pending, so this task was cancelled
                own.expires = -math.inf
        return own.result.result()
