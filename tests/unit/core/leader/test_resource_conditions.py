"""The leader decides whether a write of a resource meets its condition."""

from __future__ import annotations

import pytest

from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import Resource
from meshcron.domain.resource_revisions import ABSENT, PRESENT, revision_of
from meshcron.errors import NotFound, PreconditionFailed
from tests.unit.core.lab import Lab


def calendar(day: int, name: str = "a") -> Resource:
    return Resource("calendar", name, f'[["2099-01-0{day}", "2099-01-0{day}", ""]]')


OLD = revision_of(calendar(1))
PUT, DELETE = PutResource(calendar(2), if_revision=OLD), DeleteResource("calendar", "a", if_revision=OLD)
Write = PutResource | DeleteResource


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "outcome"),
    [
        (PUT, PutResource(calendar(3), if_revision=OLD), PreconditionFailed),
        (PutResource(calendar(3)), DELETE, PreconditionFailed),
        (DELETE, PutResource(calendar(3), if_revision=PRESENT), PreconditionFailed),
        (DELETE, DELETE, NotFound),
        (PutResource(calendar(2, "b")), PutResource(calendar(3, "b"), if_revision=ABSENT), PreconditionFailed),
        (PUT, PutResource(calendar(3), if_revision=PRESENT), Resource),
        (DELETE, PutResource(calendar(3), if_revision=ABSENT), Resource),
        (PutResource(calendar(3, "b")), PUT, Resource),
    ],
)
def test_a_condition_is_checked_against_the_result_of_a_concurrent_write(
    first: Write, second: Write, outcome: type, is_committed: bool
) -> None:
    lab = Lab().start()
    lab.ask(PutResource(calendar(1)))
    lab.disk_answers = is_committed
    lab.ask(first)
    lab.ask(second)
    lab.disk_answers = True
    lab.sync()
    assert type(lab.answers[lab.last_call]) is outcome


def test_a_repeated_write_gets_its_first_response_although_its_condition_no_longer_holds() -> None:
    lab = Lab().start()
    lab.ask(PutResource(calendar(1)))
    assert [lab.ask(PUT, "key"), lab.ask(PUT, "key")] == [calendar(2)] * 2
