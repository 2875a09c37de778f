"""Tags and schedules that mean something else than the user expects, in each command that takes them."""

import pytest

SELECTING = ["ls {}", "pause {}", "resume {}", "exec {} -- true"]


def warnings(cli, command, options):
    lines = cli(*command.format(options).split()).stderr.splitlines()
    return [line.partition(";")[0] for line in lines if line.startswith("warning: --")]


@pytest.mark.parametrize("command", ["add a @daily {} -- true", "set a {}", *SELECTING])
def test_a_tag_that_a_later_one_replaces_gets_a_warning(cli, command):
    assert warnings(cli, command, "--tag role=web --tag role=db") == [
        "warning: --tag role=web is ignored, because only the last value of a key counts: role=db"
    ]
    assert warnings(cli, command, "--tag role=db --tag site=a --tag role=db") == []


def test_the_last_value_counts_and_a_variable_is_overridden_without_a_warning(cli, agent):
    assert len(warnings(cli, "add a @daily {} -- true", "--tag r=a --tag r=b --env A=1 --env A=2")) == 1
    assert (agent.jobs["a"]["tags"], agent.jobs["a"]["env"]) == ({"r": "b"}, {"A": "2"})


@pytest.mark.parametrize("command", SELECTING)
def test_a_negated_tag_gets_a_warning(cli, command):
    assert warnings(cli, command, "--tag role!=db") == [
        'warning: --tag role!=db: a tag cannot exclude machines, because "!" is an ordinary character'
    ]


@pytest.mark.parametrize("command", ["next", "explain"])
def test_a_schedule_of_aws_keeps_its_meaning_with_a_warning(cli, now_us, command):
    aws, hourly = cli(command, "0 9 * * ? *"), cli(command, "0 9 * * * *")
    assert (aws.exit_code, aws.stdout, hourly.stderr) == (0, hourly.stdout, "")
    assert "read as second 0, minute 9, hour *; remove the last field" in aws.stderr


@pytest.mark.parametrize(
    ("schedule", "cause"),
    [
        ("0 0 9 * * ? *", "(the year) is not supported"),
        ("0 0 9 * * ? 2030-2035", "(the year) is not supported"),
        ("0 9 ? * MON-FRI *", "the year is not supported"),
        ("0 9 * * * 2030", "the year is not supported"),
        ("0 0 25 * * *", "hour 25 is above 23"),
        ("0 9 * * ? 7z a b", "put the command after --"),
    ],
)
def test_a_cron_field_is_not_mistaken_for_a_command(cli, schedule, cause):
    result = cli("explain", schedule)
    assert (result.exit_code, cause in result.stderr) == (2, True)
