"""The scripts with `--short` and a real agent, also with BusyBox's tools and bash's compatibility mode for 3.2."""

from __future__ import annotations

import json
import re

import pytest

from tests.integration.agent.real_agent import RealAgent
from tests.programs import needs, required
from tests.unit.test_scripts import run

pytestmark = needs("curl")

COMMAND = "printf '\\33[1mfatal: \"ö\"\\302\\233\\n'\n\techo \u202e; exit 3"
COMMAND_SHOWN = "printf '\\33[1mfatal: \"ö\"\\302\\233\\n' echo \ufffd; exit 3"
ERROR = 'exit code 3: fatal: "ö"\ufffd'


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    real = RealAgent(tmp_path_factory.mktemp("agent") / "data", "--name", "db1", "--tag", "role=db")
    real.start()
    try:
        yield real
    finally:
        assert real.stop() == 0


@pytest.fixture(params=["gnu", "busybox"])
def script(request, agent, tmp_path):
    variables = {"MESHCRON_DATA_DIR": agent.directory}
    if request.param == "busybox":
        for program in "bash", "curl":
            (tmp_path / program).symlink_to(required(program))
        for program in "dirname", "grep", "readlink", "sed", "sleep", "stat":
            (tmp_path / program).symlink_to(required("busybox"))
        variables |= {"PATH": tmp_path, "BASH_COMPAT": "3.2"}
    yield lambda *arguments, **more: run(*arguments, **variables, **more)
    for name in agent.jobs():
        agent.call("DELETE", f"/v1/jobs/{name}")


def rows(done):
    assert (done.returncode, done.stderr) == (0, "")
    return [re.split(" {2,}", line) for line in done.stdout.splitlines()]


def test_a_job_and_its_failure_take_one_line_whatever_their_text(script, agent):
    added = rows(script("job-add", "--short", "a", "@manually", COMMAND))
    assert added == [["a", "new", "@manually", "-", COMMAND_SHOWN], ["Runs on: all machines"]]
    assert rows(script("job-list", "--short")) == added[:1]
    assert rows(script("executions", "--short", "a")) == []

    failed = script("job-run", "--wait", "a")
    assert (failed.returncode, failed.stdout) == (3, '{"over":true,"status":"failed","exit_code":3}\n')
    listed = script("executions", "a", "--short")
    [(_, status, machine, _, error)] = rows(listed)
    assert (status, machine, error) == ("failed", "db1", ERROR)
    assert failed.stderr.startswith(listed.stdout)
    reason = agent.call("GET", "/v1/jobs/a")["health"]["reason"]
    assert rows(script("job-list", "--short")) == [["a", "failed", "@manually", "-", reason]]


def test_the_warnings_of_a_job_follow_its_line(script, agent):
    warnings = agent.add("a", tags={"role": "none"})["warnings"]
    added = rows(script("job-add", "--short", "--replace", "a", "@manually", "true", "role=none"))
    assert added[1:] == [["Runs on: role=none"], *([f"warning: {text}"] for text in warnings)]


def test_an_option_of_an_unquoted_command_is_not_taken_for_ours(script, agent):
    assert script("job-add", "a", "@daily", "hostname", "--short").returncode == 2
    assert agent.jobs() == []


def test_the_status_has_a_line_for_each_machine_and_warning(script, agent):
    agent.call("POST", "/v1/pause")
    machine, *warnings = rows(script("cluster-status", "--short"))
    agent.call("POST", "/v1/unpause")
    assert machine == ["db1", "online", "leader", "127.0.0.1", agent.call("GET", "/v1/")["agent"]["version"], "role=db"]
    assert ["warning: the cluster is paused"] in warnings


def test_a_saved_list_of_jobs_is_restored_from_a_form_or_a_plain_body(script, agent, tmp_path):
    agent.add("a")
    saved = tmp_path / "saved jobs.json"
    saved.write_text(script("job-list").stdout)
    form = f"file=@{saved}"
    for options in ["-F", form], [f"-F{form}"], ["-sF", form], ["--form", form], ["--data-binary", f"@{saved}"]:
        agent.call("DELETE", "/v1/jobs/a")
        done = script("api", "POST", "/v1/restore", *options)
        assert (done.returncode, agent.jobs()) == (0, ["a"]), done


def test_replacing_a_job_warns_only_if_it_loses_all_its_tags(script, agent):
    def warnings(*tags):
        return json.loads(script("job-add", "--replace", "a", "@manually", "true", *tags).stdout).get("warnings", [])

    assert warnings("role=db") == []
    assert warnings("meshcron.host=db1") == []
    assert warnings() == ["the job was replaced as a whole, so it has lost the fields that were not given: tags"]
    assert not agent.call("GET", "/v1/jobs/a")["tags"]
    assert warnings() == []


def test_an_existing_job_is_not_replaced_by_accident(script, agent):
    agent.add("a", command="backup", run_as_user="nobody", tags={"role": "db"})
    before = script("job-show", "a").stdout
    done = script("job-add", "a", "@daily", "true")
    assert (done.returncode, done.stdout, script("job-show", "a").stdout) == (2, "", before)
    assert done.stderr.endswith('job-add: the job "a" already exists. To overwrite the whole job, add --replace\n')


@pytest.mark.parametrize(
    ("options", "schedule", "variables", "zone"),
    [
        ([], "0 3 * * *", {"TZ": "Europe/Berlin"}, "Europe/Berlin"),
        ([], "0 3 * * *", {"TZ": ":/usr/share/zoneinfo/Asia/Tokyo"}, "Asia/Tokyo"),
        ([], "0 3 * * *", {"TZ": "UTC0"}, ""),
        ([], "0 3 * * *", {"TZ": "Europe/Berlin", "MESHCRON_JOB_TIMEZONE": "UTC"}, "UTC"),
        ([], "TZ=Asia/Tokyo 0 3 * * *", {"TZ": "Europe/Berlin"}, ""),
        ([], "@every 1h", {"TZ": "CET-1"}, ""),
        (["--tz", "Asia/Tokyo"], "0 3 * * *", {"TZ": "CET-1"}, "Asia/Tokyo"),
        (["--replace"], "0 3 * * *", {"TZ": "Europe/Berlin"}, "Europe/Berlin"),
    ],
)
def test_a_new_job_gets_the_time_zone_of_the_machine(script, options, schedule, variables, zone):
    done = script("job-add", *options, "a", schedule, "true", "role=db", **variables)
    assert (done.stderr, json.loads(done.stdout)["timezone"]) == ("", zone)


def test_the_configured_time_zone_takes_precedence_over_that_of_the_machine(script, tmp_path):
    (tmp_path / "meshcron.toml").write_text('job_timezone = "Asia/Tokyo"\n')
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/zone.toml").write_bytes(b"\xef\xbb\xbfjob_timezone = 'UTC' # as before\r\n# job_timezone = ''")
    done = script("job-add", "a", "@daily", "true", TZ="Europe/Berlin", MESHCRON_CONFIG=tmp_path / "meshcron.toml")
    assert json.loads(done.stdout)["timezone"] == "UTC"


@pytest.mark.parametrize(
    ("stored", "zone"),
    [({}, ""), ({"timezone": "Asia/Tokyo"}, "Asia/Tokyo"), ({"schedule": "CRON_TZ=Asia/Tokyo @daily"}, "Asia/Tokyo")],
)
def test_a_replaced_job_keeps_its_time_zone(script, agent, stored, zone):
    agent.add("a", **stored)
    done = script("job-add", "--replace", "a", "0 3 * * *", "true", TZ="Europe/Berlin")
    assert json.loads(done.stdout)["timezone"] == zone


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("a @daily true", "the time zone of this machine has no name"),
        ("a @hourly true role=web role=db", "no machine can have both role=web and role=db"),
        ("a @hourly true role=web,zone=a", "has several tags"),
        ("--tz UTC --tz Asia/Tokyo a @daily true", "--tz takes one time zone"),
        ("a @daily true --tz=UTC", "put --tz before NAME"),
    ],
)
def test_a_job_that_would_run_at_another_time_or_place_is_refused(script, agent, line, cause):
    done = script("job-add", *line.split(), TZ="CET-1")
    assert (done.returncode, cause in done.stderr, agent.jobs()) == (2, True, [])


def test_showing_toggling_and_removing_a_job_print_one_line(script, agent):
    agent.add("a")
    assert rows(script("job-show", "--short", "a")) == rows(script("job-list", "--short"))
    assert rows(script("job-toggle", "--short", "a")) == [['Disabled job "a".']]
    assert rows(script("job-toggle", "a", "--short")) == [['Enabled job "a".']]
    assert rows(script("job-rm", "--short", "a")) == [['Removed job "a".']]
    for name in "job-show", "job-toggle", "job-rm", "job-run":
        missing = script(name, "--short", "a")
        assert (missing.returncode, json.loads(missing.stdout)["error"]["code"]) == (22, "unknown_job")


def test_the_line_of_a_run_never_has_the_status_of_the_previous_run(script, agent):
    def run_job(*options):
        done = script("job-run", "--short", *options, "a")
        return done.returncode, re.fullmatch(r'Run \S+ of job "a": (.*)\n', done.stdout)[1]

    agent.add("a")
    assert run_job("--wait") == (0, "success")
    agent.add("a", command="exit 3")
    assert run_job() == (0, "requested")
    assert run_job("--wait") == (3, "failed (exit code 3)")
    agent.add("a", tags={"role": "none"}, disabled=True)
    assert run_job() == (0, "skipped")


def test_a_success_with_a_warning_is_reported_on_standard_error(script, agent):
    agent.add("a", command="echo some files vanished; exit 24", warning_exit_codes=[24])
    warned = script("job-run", "--wait", "a")
    assert (warned.returncode, warned.stdout) == (0, '{"over":true,"status":"success","exit_code":0}\n')
    assert re.fullmatch(r"\S+  success  db1 .* with a warning \(exit code 24\): some files vanished\n", warned.stderr)

    agent.add("a", warning_exit_codes=[24])
    assert rows(script("job-run", "--wait", "a")) == [[warned.stdout.strip()]]
