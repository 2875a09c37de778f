"""The table of job fields agrees with the model, and with everything that is derived from it."""

from __future__ import annotations

import json
from typing import get_args, get_type_hints

import pytest

from meshcron.domain.event_types import JOB_EVENTS
from meshcron.domain.field_types import Boolean, Choice, Duration, Field, Group, Integer, List, Object, String
from meshcron.domain.job_fields import ALL_FIELDS, BLANK_JOB, FIELDS, default_of
from meshcron.domain.model import Job
from meshcron.errors import InvalidRequest
from meshcron.service.schema import forms, job_json, views
from meshcron.text import durations
from tests.manual import job_reference


def test_every_job_attribute_has_one_row_in_the_field_table() -> None:
    assert sorted([*(field.attribute for field in FIELDS), "listed"]) == sorted(Job.__struct_fields__)
    for field in FIELDS:
        if isinstance(field.type, Object) and field.type.struct:
            assert tuple(member.attribute for member in field.members) == field.type.struct.__struct_fields__


def test_the_choices_of_each_field_match_the_job_model() -> None:
    hints = get_type_hints(Job)
    for field in FIELDS:
        if isinstance(field.type, Choice) and field.key != "executor":
            assert tuple(field.type.labels) == get_args(hints[field.attribute])
    assert tuple(ALL_FIELDS["notify.on"].type.item.labels) == JOB_EVENTS


def test_every_job_field_has_a_help_sentence_a_unique_label_and_unique_options() -> None:
    """The help text of each job field is a sentence, and no two fields share a label or a command-line option. The
    documented default of a duration field equals its real default."""
    fields = ALL_FIELDS.values()
    flags = [flag for field in fields for flag in field.flags]
    assert [field.key for field in fields if not (field.help[0].isupper() and field.help.endswith("."))] == []
    assert (len({field.label for field in fields}), len(set(flags))) == (len(fields), len(flags))
    for field in fields:
        if isinstance(field.type, Duration):
            assert field.unset
            default = BLANK_JOB.ping_grace_us if field.key == "grace" else default_of(field)
            assert (durations.microseconds(field.unset) or 0) == default


def test_a_job_with_default_values_survives_a_json_round_trip() -> None:
    job = forms.job_form({"name": "a", "schedule": "@daily", "command": "true"})
    assert forms.job_form(json.loads(views.encode(views.definition(job)))) == job
    assert views.definition(BLANK_JOB).keys() == {"id", "parent_job", *(field.key for field in FIELDS)}


@pytest.mark.parametrize(
    ("kind", "given", "stored", "wrong"),
    [
        (List(String()), ["a b", "", "c,d", "a b"], ("a b", "c,d"), ["a\nb"]),
        (List(String()), "one", ("one",), {"a": 1}),
        (String("text"), "a\n\tb", "a\n\tb", "\x1b"),
        (String("regex"), r"^ERROR \d+", r"^ERROR \d+", "(unclosed"),
        (String("regex", 3), "a+", "a+", "abcd"),
        (Integer(0, 9), 9, 9, 10),
        (Boolean(), True, True, "true"),
    ],
)
def test_the_definition_of_a_job_field_is_enough_to_validate_its_values(kind, given, stored, wrong) -> None:
    read = job_json.reader(Field("owner", kind, Group.GENERAL, "Label", "Help."))
    assert read(given, "key") == stored
    with pytest.raises(InvalidRequest, match=r"^key"):
        read(wrong, "key")


def test_the_job_fields_page_is_up_to_date() -> None:
    """If this fails, regenerate docs/reference/job-fields.md with `scripts/manual`."""
    assert job_reference.PAGE.read_text(encoding="utf-8") == job_reference.page()
