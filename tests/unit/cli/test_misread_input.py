"""Tags and schedules that mean something else than the user expects, in each command that takes them."""

import pytest

from tests.unit.cli.conftest import make_job

SELECTING = ["ls {}", "pause {}", "resume {}", "exec {} -- true"]


def warnings(cli, command, options):
    lines = cli(*command.format(options).split()).stderr.splitlines()
    return [line.partition(";")[0] for line in lines if line.startswith("warning: --")]


@pytest.mark.parametrize("command", ["add a @daily {} -- true", "set a {}", *SELECTING])
def test_two_values_for_one_tag_are_refused(cli, agent, command):
    result = cli(*command.format("--tag role=web --tag role=db").split())
    assert (result.exit_code, agent.requests) == (2, [])
    assert "role is given with several values; a machine has only one" in result.stderr


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("add a @daily --env A=1 --env A=2 -- true", "A is given with several values"),
        ("run a --env A=1 --env A=2", "A is given with several values"),
        ("set a --meta team=a --meta team=b", "team is given with several values"),
        ("set a --secret S --secret S:file", "S is given as a variable and as a file"),
        ("set a --notify after=2 --notify after=3", "after is given with several values"),
        ("set a --notify ops --notify none", '"none" contradicts the other receivers'),
        ("set a --tz UTC --timezone=Asia/Tokyo", "--tz / --timezone takes one value"),
        ("set a --one --all", "--one and --all contradict each other"),
        ("set a --timeout 1h --clear timeout", "--clear timeout contradicts the value"),
        ("set a --env A=1 --clear env.A", "--clear env.A contradicts the value"),
        ("add a @daily --on one --tag meshcron.host=two -- true", "name different machines"),
        ("add a @daily --one --tag role=web:3 -- true", "--one contradicts the count :3"),
        ("set a --all --tag role=web:2", "--all contradicts the count :2"),
        ("add a @daily --http http://a.test --http http://b.test", "--http takes one value"),
        ("monitor add b @daily --grace 1h --grace 2h", "--grace takes one value"),
        ("monitor add b @daily --notify on=late", "a monitor is never late"),
        ("set router --notify on=late,failure", "a monitor is never late"),
        ("history --since 1h --since 2h", "--since takes one value"),
        ("token add ci --role viewer --role admin", "--role takes one value"),
        ("--data-dir /a ls --data-dir /b", "--data-dir takes one value"),
    ],
)
def test_an_option_that_would_be_dropped_is_refused(cli, agent, line, cause):
    agent.jobs |= {"a": make_job("a"), "router": make_job("router", executor="monitor")}
    result = cli(*line.split())
    assert (result.exit_code, [request for request in agent.requests if request.method != "GET"]) == (2, [])
    assert cause in result.stderr


def test_the_same_value_and_the_options_of_the_command_may_be_repeated(cli, agent):
    options = "--tag role=db --user ann --tag role=db --user ann -- tool --user a --user b"
    assert cli("add", "a", "@daily", *options.split()).exit_code == 0
    job = agent.jobs["a"]
    assert (job["tags"], job["run_as_user"], job["command"]) == ({"role": "db"}, "ann", "tool --user a --user b")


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
