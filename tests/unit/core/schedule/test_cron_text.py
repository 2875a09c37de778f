"""The syntax of cron expressions: what is accepted, the canonical form, and the column of each error."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.core.schedule.cron import FIELDS, read_fields
from meshcron.errors import InvalidSchedule

PLAIN = [
    ("* * * * *", "0 * * * * *"),
    ("30 5 1 1 0", "0 30 5 1 1 0"),
    ("15 30 5 1 1 0", "15 30 5 1 1 0"),
    ("\t5  4 \t* * *", "0 5 4 * * *"),
    ("? ? ? ? ? ?", "* * * * * *"),
    ("*/1 0-59/1 * */1 * */1", "* 0-59 * * * *"),
    ("5,*,7 * * * *", "0 * * * * *"),
    ("5,5,05,005 * * * *", "0 5 * * * *"),
    ("7-7 * * * *", "0 7 * * * *"),
    ("5-5/10 50/15 */24 1-9/8 * *", "5 50 0 1-9/8 * *"),
    ("5/15 * * * *", "0 5-59/15 * * * *"),
    ("*/60 */24 */31 */12 */7", "0 0 0 1 1 0"),
    ("0 0 * jan,Feb-APR,DEC mon", "0 0 0 * 1,2-4,12 1"),
    ("0 0 * * 7", "0 0 0 * * 0"),
    ("0 0 * * 5-7", "0 0 0 * * 5-7"),
    ("0 0 * * FRI-SUN", "0 0 0 * * 5-7"),
    ("0 0 * * SUN-TUE", "0 0 0 * * 0-2"),
    ("0 0 * * SUN-SUN", "0 0 0 * * 0"),
    ("0 0 * * 0-7", "0 0 0 * * 0-6"),
    ("0 0 * * 1-7/2", "0 0 0 * * 1-7/2"),
    ("0 0 * * MON/2", "0 0 0 * * 1-6/2"),
    ("0 0 * * 7/2,7-SUN", "0 0 0 * * 0"),
    ("0 0 * * fri#2,SUN#5,7#1", "0 0 0 * * 5#2,0#5,0#1"),
    ("0 0 * * 5L,L5,FRIL,lsun", "0 0 0 * * L5,L0"),
    ("0 0 L,15,l * *", "0 0 0 L,15 * *"),
    ("0 0 28-L * *", "0 0 0 28-31 * *"),
]

REFUSED = [
    ("60 * * * *", 1, "minute 60 is above 59", "use a value from 0 to 59"),
    ("0 60 * * * *", 3, "minute 60 is above 59", "use a value from 0 to 59"),
    ("* 24 * * *", 3, "hour 24 is above 23", "use a value from 0 to 23"),
    ("* * 0 * *", 5, "day of month 0 is below 1", "use a value from 1 to 31"),
    ("* * 32 * *", 5, "day of month 32 is above 31", "use a value from 1 to 31"),
    ("* * * 13 *", 7, "month 13 is above 12", "use a value from 1 to 12, or a name from JAN to DEC"),
    ("* * * 1,0 *", 9, "month 0 is below 1", "use a value from 1 to 12, or a name from JAN to DEC"),
    ("* * * * 8", 9, "day of week 8 is above 7", "use a value from 0 to 7, or a name from SUN to SAT"),
    ("* * * * monday", 9, "'monday' is not a valid day of week", "use a value from 0 to 7, or a name from SUN to SAT"),
    ("* * * MON *", 7, "'MON' is not a valid month", "use a value from 1 to 12, or a name from JAN to DEC"),
    ("1-2,70 * * * *", 5, "minute 70 is above 59", "use a value from 0 to 59"),
    ("10-5 * * * *", 1, "the range 10-5 runs backward", "write 10-59,0-5"),
    ("1,22-2 22-2 * * *", 3, "the range 22-2 runs backward", "write 22-59,0-2"),
    ("* * * * 6-0", 9, "the range 6-0 runs backward", "write 6-7,0"),
    ("* * * * FRI-MON", 9, "the range FRI-MON runs backward", "write 5-7,0-1"),
    ("1- * * * *", 3, "'' is not a valid minute", "use a value from 0 to 59"),
    ("-1 * * * *", 1, "'' is not a valid minute", "use a value from 0 to 59"),
    ("1-2-3 * * * *", 5, "a second - in one range", "use a value from 0 to 59"),
    ("*/0 * * * *", 3, "the step must not be 0", "use a step from 1 to 60"),
    ("*/61 * * * *", 3, "the step 61 is above 60, the size of the minute field", "use a step from 1 to 60"),
    ("* */25 * * *", 5, "the step 25 is above 24, the size of the hour field", "use a step from 1 to 24"),
    ("*/ * * * *", 3, "the step '' of the field minute is not a number", "use a step from 1 to 60"),
    ("*/x * * * *", 3, "the step 'x' of the field minute is not a number", "use a step from 1 to 60"),
    ("*/5/5 * * * *", 5, "a second step in one item", "use one / per item, such as */5"),
    ("/5 * * * *", 1, "an empty item in the field minute", "use a value from 0 to 59"),
    (", * * * *", 1, "an empty item in the field minute", "use a value from 0 to 59"),
    ("1,,2 * * * *", 3, "an empty item in the field minute", "use a value from 0 to 59"),
    ("1,2, * * * *", 5, "an empty item in the field minute", "use a value from 0 to 59"),
    ("** * * * *", 1, "'**' is not a valid minute", "use a value from 0 to 59"),
    ("*5 * * * *", 1, "'*5' is not a valid minute", "use a value from 0 to 59"),
    ("1.5 * * * *", 1, "'1.5' is not a valid minute", "use a value from 0 to 59"),
    ("+1 * * * *", 1, "'+1' is not a valid minute", "use a value from 0 to 59"),
    ("1_0 * * * *", 1, "'1_0' is not a valid minute", "use a value from 0 to 59"),
    ("\u0661 * * * *", 1, "'\u0661' is not a valid minute", "use a value from 0 to 59"),
    ("9" * 240 + " * * * *", 1, "minute " + "9" * 40 + "... is above 59", "use a value from 0 to 59"),
    ("R * * * *", 1, "R (random) is not supported", "use H, which spreads jobs by their names"),
    ("* R(0-5) * * *", 3, "R (random) is not supported", "use H, which spreads jobs by their names"),
    ("* * 29W * *", 5, "'29W' is not a valid day of month", "use 1W to 28W, or LW for the last weekday of the month"),
    ("* * LW * 1-5", 10, "W cannot be combined with a day of week", "write * here; add other days after a semicolon"),
    ("* * L-3 * *", 5, "'L' is not a valid day of month", "use a value from 1 to 31"),
    ("* * L/2 * *", 7, "L takes no step", ""),
    ("* L * * *", 3, "'L' is not a valid hour", "use a value from 0 to 23"),
    ("* * * * L", 9, "L alone is not a day of week", "add the day, such as L5 for the last Friday of the month"),
    ("* * * * L8", 10, "day of week 8 is above 7", "use a value from 0 to 7, or a name from SUN to SAT"),
    ("* * * * L5/2", 12, "L5 takes no step", ""),
    (
        "* * * * MON#6",
        13,
        "'MON#6': # must be followed by the week of the month",
        "use a week from 1 to 5, such as FRI#2",
    ),
    (
        "* * * * MON#",
        13,
        "'MON#': # must be followed by the week of the month",
        "use a week from 1 to 5, such as FRI#2",
    ),
    ("* * * * #2", 9, "'' is not a valid day of week", "use a value from 0 to 7, or a name from SUN to SAT"),
    (
        "* * * * MON-FRI#2",
        9,
        "'MON-FRI' is not a valid day of week",
        "use a value from 0 to 7, or a name from SUN to SAT",
    ),
    ("* * 1#2 * *", 5, "'1#2' is not a valid day of month", "use a value from 1 to 31"),
    ("H * * * *", 1, "H spreads jobs by their names, but no name was given", "give the job's name"),
]

COUNT_HINT = (
    "write minute hour day-of-month month day-of-week, such as 30 2 * * *; a sixth field, the seconds, goes first"
)
MISCOUNTED = [
    ("", 1, "5 or 6 fields are needed, not 0"),
    ("* * * *", 8, "5 or 6 fields are needed, not 4"),
    ("0 0 1 1 * * 2030", 13, "a seventh field (the year) is not supported"),
    ("* * * * * * * *", 13, "5 or 6 fields are needed, not 8"),
]


@pytest.mark.parametrize(("text", "plain"), PLAIN)
def test_an_expression_is_normalized_to_its_canonical_form(text: str, plain: str) -> None:
    """Parsing the canonical form gives the same fields as the original text."""
    fields = read_fields(text)
    assert fields.text == plain
    assert read_fields(plain) == fields


@pytest.mark.parametrize(("text", "column", "why", "hint"), REFUSED)
def test_a_syntax_error_has_a_reason_a_hint_and_a_column(text: str, column: int, why: str, hint: str) -> None:
    with pytest.raises(InvalidSchedule) as refused:
        read_fields(text)
    assert (refused.value.column, refused.value.why, refused.value.hint) == (column, why, hint)
    assert refused.value.field == "schedule"


@pytest.mark.parametrize(("text", "column", "why"), MISCOUNTED)
def test_a_wrong_number_of_fields_is_rejected(text: str, column: int, why: str) -> None:
    """With too few fields, the error points past the last one. With too many, it points at the seventh."""
    with pytest.raises(InvalidSchedule) as refused:
        read_fields(text)
    assert (refused.value.column, refused.value.why, refused.value.hint) == (column, why, COUNT_HINT)


def test_the_column_of_a_schedule_error_counts_the_text_before_the_cron_fields() -> None:
    """The cron fields follow a prefix of 20 characters. An error in their first character is reported in column 21."""
    with pytest.raises(InvalidSchedule) as refused:
        read_fields("60 * * * *", 21)
    assert refused.value.column == 21


def test_the_h_placeholder_always_gives_the_same_value_for_a_job_name() -> None:
    """`H` in a schedule stands for a hash of the job's name. If the hash changed between releases, every job that uses
    `H` would move to another time."""
    assert read_fields("H H H H H H", name="backup").text == "42 2 15 4 1 0"
    assert read_fields("~ ~ ~ ~ ~ ~", name="backup").text == read_fields("h H ~ H h H", name="backup").text
    assert read_fields("H H * * *", name="na\u00efve \ud800").fixed_time


def test_the_h_placeholder_spreads_jobs_evenly_by_their_names() -> None:
    """`H` in a schedule stands for a number derived from the job's name. Across a thousand names, every minute is
    chosen, and none three times as often as the average."""
    plain = [read_fields("H H H * *", name=f"job-{number}").text.split() for number in range(1000)]
    minutes = Counter(int(fields[1]) for fields in plain)
    assert set(minutes) == set(range(60))
    assert max(minutes.values()) < 3 * 1000 / 60
    # As a day of the month, `H` is at most 28.
    assert {int(fields[3]) for fields in plain} == set(range(1, 29))
    assert {int(fields[2]) for fields in plain} == set(range(24))


@given(name=st.text(min_size=1, max_size=20), low=st.integers(0, 58), width=st.integers(0, 59), step=st.integers(1, 60))
@settings(max_examples=100, database=None)
@pytest.mark.slow
def test_the_h_placeholder_stays_within_its_range(name: str, low: int, width: int, step: int) -> None:
    """In a schedule, `H(a-b)` stands for one number from a to b, chosen by the job's name. `H(a-b)/n` stands for every
    nth number in that range."""
    high = min(low + width, 59)
    (part,) = read_fields(f"H({low}-{high}) * * * *", name=name).minute
    assert low <= part.values[0] <= high
    assert len(part.values) == 1
    (part,) = read_fields(f"H({low}-{high})/{step} * * * *", name=name).minute
    assert low <= part.values[0] < low + step
    assert part.values == tuple(range(part.values[0], high + 1, step))


@pytest.mark.parametrize(
    ("text", "column", "why"),
    [
        ("H(5) * * * *", 1, "'H(5)' is not a valid minute"),
        ("H() * * * *", 1, "'H()' is not a valid minute"),
        ("H(0-60) * * * *", 5, "minute 60 is above 59"),
        ("H(9-3) * * * *", 3, "the range 9-3 runs backward"),
        ("H-5 * * * *", 1, "'H-5' is not a valid minute"),
        ("H/0 * * * *", 3, "the step must not be 0"),
        ("~5 * * * *", 1, "'~5' is not a valid minute"),
        ("0~30 * * * *", 1, "'0~30' is not a valid minute"),
    ],
)
def test_an_invalid_h_placeholder_is_rejected_with_its_column(text: str, column: int, why: str) -> None:
    with pytest.raises(InvalidSchedule) as refused:
        read_fields(text, name="job")
    assert (refused.value.column, refused.value.why) == (column, why)


def items(low: int, high: int) -> st.SearchStrategy[str]:
    number = st.integers(low, high)
    ranges = st.tuples(number, number).map(lambda pair: f"{min(pair)}-{max(pair)}")
    base = st.one_of(st.just("*"), st.just("H"), number.map(str), ranges)
    step = st.one_of(st.just(""), st.integers(1, high - low + 1).map(lambda count: f"/{count}"))
    return st.lists(st.tuples(base, step).map("".join), min_size=1, max_size=3).map(",".join)


@given(texts=st.tuples(*(items(field.low, field.high) for field in FIELDS)), name=st.text(min_size=1, max_size=5))
@settings(max_examples=200, database=None)
@pytest.mark.slow
def test_a_normalized_schedule_can_be_parsed_without_knowing_the_job_name(texts: tuple[str, ...], name: str) -> None:
    fields = read_fields(" ".join(texts), name=name)
    assert read_fields(fields.text) == fields
    assert read_fields(fields.text).patterns() == fields.patterns()
