"""`SharedAnswers` shares one lookup among the requests of one second, and discards the result when events are
published."""

from __future__ import annotations

import asyncio

import pytest

from meshcron.api.base.changes import Changes
from meshcron.api.base.shared_answers import SharedAnswers
from meshcron.errors import NoLeader
from tests.unit.api.api_fake import FakeCluster


class CountingCache:
    """A `SharedAnswers` with a lookup that takes one iteration of the event loop and returns the number of lookups so
    far."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.changes = Changes(self.cluster.service())
        self.answers = SharedAnswers(self.changes, lambda: self.cluster.monotonic_seconds)
        self.lookups = 0
        self.fails = False

    async def lookup(self) -> int:
        self.lookups += 1
        await asyncio.sleep(0)
        if self.fails:
            raise NoLeader("nobody leads")
        return self.lookups

    async def ask(self, question: str = "what", *, refresh: bool = False) -> int:
        return await self.answers.get(question, self.lookup, refresh=refresh)


def test_requests_for_the_same_data_within_one_second_share_one_lookup() -> None:
    """Fifty requests for the same data cause one lookup. A request for other data, or one that comes a second later,
    causes a new lookup."""

    async def scenario() -> None:
        cache = CountingCache()
        assert await asyncio.gather(*(cache.ask() for _ in range(50))) == [1] * 50
        cache.cluster.monotonic_seconds += 0.9
        assert await cache.ask() == 1
        assert await cache.ask("something else") == 2
        cache.cluster.monotonic_seconds += 0.1
        assert await cache.ask() == 3

    asyncio.run(scenario())


def test_a_request_for_fresh_data_bypasses_the_cache_and_updates_it() -> None:
    """A user who opens a page may just have changed something, and needs fresh data. Later requests get that new
    result."""

    async def scenario() -> None:
        cache = CountingCache()
        assert [await cache.ask(), await cache.ask(refresh=True), await cache.ask()] == [1, 2, 2]

    asyncio.run(scenario())


def test_the_cache_is_invalidated_when_the_agent_publishes_a_change_event() -> None:
    """A web page reloads as soon as it receives a change event. It must then get fresh data, not a cached result."""

    async def scenario() -> None:
        cache = CountingCache()
        await cache.ask()
        cache.changes.turn()
        assert await cache.ask() == 2

    asyncio.run(scenario())


def test_the_error_of_a_failed_lookup_is_not_cached() -> None:
    """All waiting callers get the error, and the next request repeats the lookup."""

    async def scenario() -> None:
        cache = CountingCache()
        cache.fails = True
        found = await asyncio.gather(cache.ask(), cache.ask(), return_exceptions=True)
        assert [str(error) for error in found] == ["nobody leads"] * 2
        cache.fails = False
        assert await cache.ask() == 2

    asyncio.run(scenario())


@pytest.mark.parametrize("pages", [3, 30])
def test_requests_that_wait_for_the_same_lookup_resume_one_at_a_time(pages: int) -> None:
    """Each waiting request resumes in its own iteration of the event loop. If fifty requests of a millisecond each
    resumed together, they would block the loop for 50 ms."""

    async def scenario() -> None:
        cache, turns = CountingCache(), list[int]()
        turn = 0

        async def page() -> None:
            await cache.ask()
            turns.append(turn)

        asked = asyncio.gather(*(page() for _ in range(pages)))
        while not asked.done():
            turn += 1
            await asyncio.sleep(0)
        assert len(set(turns)) == pages

    asyncio.run(scenario())


def test_two_overlapping_lookups_that_fail_both_raise_their_own_error() -> None:
    """One request starts a lookup, and a second request bypasses the cache and starts another. Both lookups fail with
    `NoLeader`, and both requests must get that error."""

    async def scenario() -> None:
        cache = CountingCache()
        cache.fails = True
        found = await asyncio.gather(cache.ask(), cache.ask(refresh=True), return_exceptions=True)
        assert [type(error) for error in found] == [NoLeader] * 2

    asyncio.run(scenario())


def test_cancelling_one_request_does_not_block_another_that_waits_for_the_same_lookup() -> None:
    """Two requests share one lookup, and the request that began it is cancelled. The other request then does the lookup
    itself."""

    async def scenario() -> None:
        cache = CountingCache()
        first, second = asyncio.create_task(cache.ask()), asyncio.create_task(cache.ask())
        await asyncio.sleep(0)
        first.cancel()
        assert await asyncio.wait_for(second, 20) == 2
        assert first.cancelled()

    asyncio.run(scenario())
