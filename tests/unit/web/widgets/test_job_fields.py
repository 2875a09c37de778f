"""Conversion between a job and the text values of its form."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import History, Job, Limits
from meshcron.domain.notices import NotifyRule
from meshcron.errors import InvalidRequest
from meshcron.service.schema.forms import job_patch
from meshcron.web.widgets.job_fields import form_values, normalized, patch

SYSTEMS = ["linux", "linux", "darwin"]
FULL = Job(
    name="full",
    schedule="0 3 * * *",
    command="one\ntwo",
    timezone="Europe/Berlin",
    tags={"role": "web:2", "place": "new york"},
    env={"A": "1", "B": "x=y", "TEXT": "one\ntwo"},
    secrets={"PASSWORD": "variable", "TLS": "file"},
    limits=Limits(memory_bytes=2**20),
    metadata={"team": "ops"},
    parameters=("DRY_RUN",),
    success_exit_codes=(0, 3),
    timeout_us=5400 * SECOND_US,
    retry_delay_us=1_500_000,
    payload="line\n",
    parent_jobs=("a", "b"),
    history=History(runs=7, days=9),
    shell=False,
)
"""A job with many fields set."""


def edited(job: Job, **changes: str) -> Job:
    """Returns the job after a user has changed these form fields in a browser."""
    sent = {key: text.replace("\n", "\r\n") for key, text in (form_values(job) | changes).items()}
    sent |= {key.replace("__", "."): text for key, text in sent.items() if "__" in key}
    return job_patch(patch(normalized(sent), job, SYSTEMS), job)


def test_the_form_sets_and_clears_the_lock() -> None:
    assert edited(FULL, lock="db").lock == "db"
    assert edited(edited(FULL, lock="db"), lock="") == FULL


def test_the_form_sets_and_clears_schedule_modifiers_and_receivers() -> None:
    """Changing the receivers keeps the rest of the notification rule."""
    when = {"blackout": "Mon-Fri 08:00-18:00\n\n22:00-06:00", "skip": "holidays, fair", "weeks": "2", "jitter": "10m"}
    job = edited(replace(FULL, notify=NotifyRule(after=3)), notify__to="ops, me", **when)
    assert (job.blackout, job.skip) == (("Mon-Fri 08:00-18:00", "22:00-06:00"), ("holidays", "fair"))
    assert (job.weeks, job.jitter) == (2, 600 * SECOND_US)
    assert job.notify == NotifyRule(to=("ops", "me"), after=3)
    assert edited(job, notify__to="", **dict.fromkeys(when, "")) == replace(FULL, notify=NotifyRule(after=3))


def test_unchanged_form_changes_nothing() -> None:
    for job in (FULL, Job(name="a", schedule="@daily", command="true", tags={"meshcron.os": "linux:1"})):
        assert patch(normalized(form_values(job)), job, SYSTEMS) == {}
        assert edited(job) == job


def test_saving_the_job_form_changes_only_the_edited_fields() -> None:
    """A user edits several fields in the web form, and all other fields keep their values."""
    after = edited(FULL, timeout="2h", env="A=2", retries="3", history__runs="8", secrets="TLS, KEY:file")
    assert (after.timeout_us, after.retries, after.history) == (7200 * SECOND_US, 3, History(runs=8, days=9))
    # A multi-line variable is kept even when the other variables are edited.
    assert after.env == {"A": "2", "TEXT": "one\ntwo"}
    assert after.secrets == {"TLS": "variable", "KEY": "file"}
    assert (after.limits, after.metadata, after.parameters) == (FULL.limits, FULL.metadata, FULL.parameters)
    assert (after.tags, after.success_exit_codes, after.shell) == (FULL.tags, FULL.success_exit_codes, False)


def test_an_emptied_field_is_reset_to_its_default() -> None:
    after = edited(FULL, timeout="", env="", tags="", parent_jobs="", retry_delay="", timezone="", history__runs="")
    assert (after.timeout_us, after.retry_delay_us, after.timezone) == (0, 0, "")
    assert (after.env, after.tags, after.parent_jobs) == ({"TEXT": "one\ntwo"}, None, ())
    assert after.history == History(days=9)


@pytest.mark.parametrize(
    ("on", "tags", "stored"),
    [
        ("all", "", None),
        ("all", "role=db zone=a", {"role": "db", "zone": "a"}),
        ("one", "", {"meshcron.os": "linux:1"}),
        ("one", "role=db", {"role": "db:1"}),
        ("=db1", "", {"meshcron.host": "db1"}),
        ("all", "'place=new york' role=web:2", {"place": "new york", "role": "web:2"}),
    ],
)
def test_the_machine_choice_converts_to_tags_and_back(on: str, tags: str, stored: dict[str, str] | None) -> None:
    """A job runs on all machines, on any one, or on a named one. The form shows the choice again as it was entered."""
    job = edited(Job(name="a", schedule="@daily", command="true"), on=on, tags=tags)
    assert job.tags == stored
    assert (form_values(job)["on"], form_values(job)["tags"]) == (on, tags)


@pytest.mark.parametrize(
    ("field", "text"), [("tags", "db"), ("tags", "role='db"), ("env", "A"), ("retries", "many"), ("timeout", "soon")]
)
def test_the_error_for_an_invalid_value_names_its_field(field: str, text: str) -> None:
    """The page needs the field's name to show the error beside it."""
    with pytest.raises(InvalidRequest) as caught:
        edited(FULL, **{field: text})
    assert caught.value.field == field


@pytest.mark.parametrize("typed", ["a=b,c=d", "a=b, c=d", "a=b;c=d", "a=b ; c=d"])
def test_several_tags_in_one_word_are_separate_tags(typed: str) -> None:
    assert edited(FULL, tags=typed).tags == {"a": "b", "c": "d"}


def test_a_stored_tag_that_looks_like_two_tags_stays() -> None:
    job = replace(FULL, tags={"a": "b,c=d"})
    assert edited(job, tags=form_values(job)["tags"] + " zone=a").tags == {"a": "b,c=d", "zone": "a"}


@pytest.mark.parametrize(("field", "typed"), [("tags", "A=1 A=2"), ("tags", "A=1,A=2"), ("env", "A=1\nA=2")])
def test_two_values_for_one_key_are_refused(field: str, typed: str) -> None:
    with pytest.raises(InvalidRequest, match="A is given with several values"):
        edited(FULL, **{field: typed})
