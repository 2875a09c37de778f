"""Conditional requests for jobs with If-Match and If-None-Match."""

from __future__ import annotations

import pytest
from tornado.httputil import HTTPHeaders

from meshcron.api.base.conditions import check, if_revision, not_modified
from meshcron.errors import InvalidRequest, PreconditionFailed


@pytest.mark.parametrize(
    ("headers", "revision"),
    [({}, None), ({"If-Match": "*"}, None), ({"If-Match": ' "7" '}, 7), ({"If-None-Match": "*"}, 0)],
)
def test_the_conditional_headers_of_a_request_determine_which_job_revision_a_write_requires(
    headers: dict[str, str], revision: int | None
) -> None:
    """`If-Match` and `If-None-Match` are converted to the revision that the job must have. The result is `None` if any
    revision is allowed, and 0 if the job must not exist."""
    assert if_revision(HTTPHeaders(headers)) == revision


@pytest.mark.parametrize("tag", ["7", '"7" "8"', '"7", 8', '"7', "", "*, *", 'w/"7"'])
def test_malformed_if_match_header_is_rejected(tag: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        if_revision(HTTPHeaders({"If-Match": tag}))
    assert caught.value.field == "If-Match"


@pytest.mark.parametrize(("stored", "revision"), [(7, 7), (8, 8), (5, 8), (0, 8)])
def test_an_if_match_header_may_list_several_revisions(stored: int, revision: int) -> None:
    """If the header lists the job's stored revision, the write requires that revision. Otherwise the write requires
    another listed revision, so the leader will refuse it."""
    assert if_revision(HTTPHeaders({"If-Match": '"7" , ,"8",W/"5","of-a-page"'}), stored) == revision


@pytest.mark.parametrize("tag", ['W/"7"', '"x"', '""', '"' + "9" * 30 + '"'])
def test_an_if_match_header_fails_if_its_etag_is_weak_or_is_not_a_job_revision(tag: str) -> None:
    """A weak ETag such as `W/"7"` never matches (RFC 9110, 13.1.1). Neither does a well-formed ETag that is not a
    revision number."""
    with pytest.raises(PreconditionFailed):
        if_revision(HTTPHeaders({"If-Match": tag}), 7)
    with pytest.raises(PreconditionFailed):
        check(HTTPHeaders({"If-Match": tag}), 7)


def test_an_if_none_match_header_with_the_current_revision_prevents_both_reads_and_writes() -> None:
    """A GET with such a header counts as "not modified". A write with such a header is refused."""
    for tags in ('"7"', 'W/"7"', '"6", "7"'):
        headers = HTTPHeaders({"If-None-Match": tags})
        assert [not_modified(headers, stored) for stored in (0, 6, 7, 8)] == [False, "6" in tags, True, False]
        with pytest.raises(PreconditionFailed):
            if_revision(headers, 7)
        assert if_revision(headers, 8) is None


def test_contradictory_if_match_and_if_none_match_fail_the_precondition() -> None:
    """If-Match requires revision 7, while If-None-Match requires that the job does not exist."""
    with pytest.raises(PreconditionFailed):
        if_revision(HTTPHeaders({"If-Match": '"7"', "If-None-Match": "*"}), 7)


def test_an_if_match_header_must_list_the_current_revision_of_the_job() -> None:
    """A request that does not change the job still has its `If-Match` header checked. The check also passes if the
    header is absent or `*`."""
    for given in ({}, {"If-Match": "*"}, {"If-Match": '"6", "7"'}):
        check(HTTPHeaders(given), 7)
    with pytest.raises(PreconditionFailed):
        check(HTTPHeaders({"If-Match": '"6"'}), 7)
