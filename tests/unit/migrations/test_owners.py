"""The jobs that belong to users before protocol 14 keep their owners."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.model import HOST_TAG
from meshcron.formats import entries
from meshcron.migrations.catalog import MigratingCatalog
from meshcron.service.job_metadata import SOURCE, is_from_user, source_of
from tests.unit.core.book import Book
from tests.unit.core.disk import TOKEN, member

JOBS = {
    "added": ("anna\n", {}, (True, "")),
    "applied": ("anna\nfiles", {}, (True, "files")),
    "without-token": ("ben\n", {"run_as_user": "ben"}, (True, "")),
    "given": ("", {}, (True, "")),
    "imported": ("crontab", {"standalone": True}, (True, "crontab")),
    "admins-file": ("files", {}, (False, "files")),
    "service": ("crontab", {"run_as_user": "postgres"}, (False, "crontab")),
    "everywhere": ("", {"tags": None}, (False, "")),
    "agents-user": ("", {"tags": {HOST_TAG: member(2).name}}, (False, "")),
    "locked": ("anna\nfiles", {"lock": "db"}, (False, "")),
    "roots": ("anna\nfiles", {"run_as_user": ""}, (False, "")),
    "roots-child": ("anna\ncrontab", {"parent_jobs": ("roots",)}, (False, "crontab")),
}
"""The mark and the fields of each job. Then whether it is its user's afterwards, and its source."""


def test_the_raise_marks_exactly_the_jobs_that_users_had():
    book = Book(members=2, protocol=13, catalog=MigratingCatalog)
    book.apply(entries.MemberTags((entries.Described(2, {}, {"meshcron.user": "anna"}),)))
    book.apply(entries.TokenPut(replace(TOKEN, id="t2", name="anna", sha256="01", user="anna")))
    annas = {"run_as_user": "anna", "tags": {HOST_TAG: member(1).name}}
    for name, (mark, fields, _) in JOBS.items():
        book.put(name, metadata={SOURCE: mark}, **annas | fields)
    book.apply(entries.ProtocolVersion(14))
    jobs = {stored.job.name: stored.job for stored in book.state.jobs.values()}
    assert {name: (is_from_user(job), source_of(job)) for name, job in jobs.items()} == {
        name: expected for name, (*_, expected) in JOBS.items()
    }
    assert not is_from_user(replace(jobs["roots"], run_as_user="anna"))
