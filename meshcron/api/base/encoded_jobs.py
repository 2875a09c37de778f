"""Caches the JSON of each listed job, because clients poll the list and few jobs change between two requests.

The cache is never stale, and nothing has to invalidate it. Every list computes the arguments of `views.job` for each
job from the current state, and gets the cached JSON only if all arguments are the same as when it was rendered. So the
time, the members, pauses and calendars count through their effect on an argument, and a new field counts by itself.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import filterfalse

import msgspec

from meshcron.service.schema import views
from meshcron.service.schema.job_schema import JobJson

JOBS_MAX = 2000
"""The most cached jobs."""

BYTES_MAX = 6 * 1024 * 1024
"""The limit for the JSON and the inputs of all cached jobs together. A usual job has 2,300 bytes."""

JOB_BYTES_MAX = 16 * 1024
"""A larger job is not cached, so that a few long scripts do not take the place of many usual jobs."""

serialize = msgspec.json.Encoder().encode
"""Turns the arguments into the bytes that the cache compares. Unlike `==`, these distinguish the tags {a, b} from
{b, a}. They also have a known size, and keep no object of the catalog alive."""


class EncodedJob:
    """The compact JSON of a job. `views.encode` inserts it into a list as it is."""

    __slots__ = ("inputs", "size", "text")

    def __init__(self, text: bytes, inputs: bytes) -> None:
        self.text = text
        self.inputs = inputs
        """The serialized arguments from which `text` was rendered."""
        self.size = len(text) + len(inputs)

    def __json__(self) -> bytes:
        """The hook of ujson for a value that is already encoded."""
        return self.text


class EncodedJobs:
    """The JSON of the listed jobs, by name.

    A full cache accepts no further job, and evicts none. A list of 10,000 jobs then finds its first 2,000 each time.
    If it evicted the least recently used job, as `Cache` does, such a list would never find any.
    """

    def __init__(self) -> None:
        self._by_name: dict[str, EncodedJob] = {}
        self._bytes = 0

    def render(self, inputs: views.JobInputs) -> EncodedJob | JobJson:
        """The result of `views.job(*inputs)`, as an item of a list. It is encoded unless the cache is full."""
        name = inputs[0].job.name
        cached = self._by_name.get(name)
        if cached is None and self._is_full():
            return views.job(*inputs)
        serialized = serialize(inputs)
        if cached is not None:
            if cached.inputs == serialized:
                return cached
            self._remove(name)
        encoded = EncodedJob(views.encode(views.job(*inputs)), serialized)
        if encoded.size <= JOB_BYTES_MAX and self._bytes + encoded.size <= BYTES_MAX:
            self._by_name[name] = encoded
            self._bytes += encoded.size
        return encoded

    def keep_only(self, names: Container[str]) -> None:
        """Removes the jobs that were deleted or renamed. `names` are those of all current jobs."""
        for name in list(filterfalse(names.__contains__, self._by_name)):
            self._remove(name)

    def _is_full(self) -> bool:
        """Whether another job might not fit."""
        return len(self._by_name) >= JOBS_MAX or self._bytes + JOB_BYTES_MAX > BYTES_MAX

    def _remove(self, name: str) -> None:
        self._bytes -= self._by_name.pop(name).size
