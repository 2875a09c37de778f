"""If-Match and If-None-Match."""

from __future__ import annotations

import pytest
from tornado.httputil import HTTPHeaders

from meshcron.api.base.job_writes import check, if_revision, not_modified
from meshcron.errors import InvalidRequest, PreconditionFailed


@pytest.mark.parametrize(
    ("headers", "revision"),
    [({}, None), ({"If-Match": "*"}, None), ({"If-Match": ' "7" '}, 7), ({"If-None-Match": "*"}, 0)],
)
def test_revision(headers: dict[str, str], revision: int | None) -> None:
    """Any, this one, none."""
    assert if_revision(HTTPHeaders(headers)) == revision


@pytest.mark.parametrize("tag", ["7", '"7" "8"', '"7", 8', '"7', "", "*, *", 'w/"7"'])
def test_no_revision(tag: str) -> None:
    """What is no ETag of a job is told so."""
    with pytest.raises(InvalidRequest) as caught:
        if_revision(HTTPHeaders({"If-Match": tag}))
    assert caught.value.field == "If-Match"


@pytest.mark.parametrize(("stored", "revision"), [(7, 7), (8, 8), (5, 8), (0, 8)])
def test_a_list_in_if_match(stored: int, revision: int) -> None:
    """A client that accepts two revisions: the one that is stored counts, and otherwise the leader refuses."""
    assert if_revision(HTTPHeaders({"If-Match": '"7" , ,"8",W/"5","of-a-page"'}), stored) == revision


@pytest.mark.parametrize("tag", ['W/"7"', '"x"', '""', '"' + "9" * 30 + '"'])
def test_a_tag_that_no_job_has(tag: str) -> None:
    """A well-formed ETag that cannot be a job's, or a weak one, which If-Match never matches (RFC 9110, 13.1.1)."""
    with pytest.raises(PreconditionFailed):
        if_revision(HTTPHeaders({"If-Match": tag}), 7)
    with pytest.raises(PreconditionFailed):
        check(HTTPHeaders({"If-Match": tag}), 7)


def test_if_none_match_names_the_stored_revision() -> None:
    """A GET tells that its caller has this revision; a write that names it is refused."""
    for tags in ('"7"', 'W/"7"', '"6", "7"'):
        headers = HTTPHeaders({"If-None-Match": tags})
        assert [not_modified(headers, stored) for stored in (0, 6, 7, 8)] == [False, "6" in tags, True, False]
        with pytest.raises(PreconditionFailed):
            if_revision(headers, 7)
        assert if_revision(headers, 8) is None


def test_both_headers_contradict_each_other() -> None:
    """There must be a job at revision 7, and there must be none."""
    with pytest.raises(PreconditionFailed):
        if_revision(HTTPHeaders({"If-Match": '"7"', "If-None-Match": "*"}), 7)


def test_check() -> None:
    """Where nothing is written: If-Match names the job's revision, or any."""
    for given in ({}, {"If-Match": "*"}, {"If-Match": '"6", "7"'}):
        check(HTTPHeaders(given), 7)
    with pytest.raises(PreconditionFailed):
        check(HTTPHeaders({"If-Match": '"6"'}), 7)
