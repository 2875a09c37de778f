"""All open responses share one timer that checks their credentials. test_open_streams.py has real connections."""

from __future__ import annotations

import asyncio
from functools import partial

from meshcron.api.access.auth import Credentials
from meshcron.api.access.revocations import RECHECK_SECONDS, RESPONSES_PER_BATCH, Revocations
from tests.unit import virtual_time

FIRST, SECOND = Credentials("Bearer first", "", ""), Credentials(None, "", "second")
MANY = 2 * RESPONSES_PER_BATCH + 2
ROUND_SECONDS = RECHECK_SECONDS * 1.01


class Responses:
    """Numbered responses, and a record of the checks and aborts."""

    def __init__(self):
        self.valid, self.checked, self.aborted = {FIRST, SECOND}, [], []
        self.revocations = Revocations(self.is_valid)

    def is_valid(self, credentials):
        self.checked.append(credentials)
        return credentials in self.valid

    def open(self, number, credentials):
        abort = partial(self.aborted.append, number)
        self.revocations.watch(abort, credentials)
        return abort


def test_each_round_checks_equal_credentials_once_and_aborts_all_their_responses_once() -> None:
    async def main():
        responses = Responses()
        for number in range(MANY):
            responses.open(number, SECOND if number % 2 else FIRST)
        await asyncio.sleep(ROUND_SECONDS)
        assert (responses.checked, responses.aborted) == ([FIRST, SECOND], [])
        responses.valid.remove(SECOND)
        await asyncio.sleep(ROUND_SECONDS)
        assert responses.aborted == list(range(1, MANY, 2))
        await asyncio.sleep(ROUND_SECONDS)
        assert (responses.checked, responses.aborted) == ([FIRST, SECOND] * 2 + [FIRST], list(range(1, MANY, 2)))

    virtual_time.run(main())


def test_new_responses_do_not_postpone_the_check() -> None:
    async def main():
        responses = Responses()
        responses.open(0, FIRST)
        responses.valid.remove(FIRST)
        for number in range(1, 5):
            responses.revocations.forget(responses.open(number, SECOND))
            await asyncio.sleep(ROUND_SECONDS / 4)
        assert responses.aborted == [0]

    virtual_time.run(main())


def test_checks_resume_after_all_responses_have_ended() -> None:
    async def main():
        responses = Responses()
        responses.valid.clear()
        responses.revocations.forget(responses.open(0, FIRST))
        for number in 1, 2:
            responses.open(number, FIRST)
            await asyncio.sleep(ROUND_SECONDS)
        assert responses.aborted == [1, 2]

    virtual_time.run(main())


def test_a_response_that_ends_during_a_round_is_not_aborted() -> None:
    """Its connection may already serve another request."""

    async def main():
        responses = Responses()
        responses.valid.clear()
        responses.revocations.watch(lambda: responses.revocations.forget(aborts[-1]), FIRST)
        aborts = [responses.open(number, FIRST) for number in range(MANY)]
        await asyncio.sleep(ROUND_SECONDS)
        assert responses.aborted == list(range(MANY - 1))

    virtual_time.run(main())
