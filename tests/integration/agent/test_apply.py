"""`meshcron export` and `meshcron apply` with real agents."""

from __future__ import annotations

import json
import subprocess
import sys
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from meshcron.cli.files import apply
from meshcron.cli.root import root
from meshcron.domain.model import Job
from meshcron.service.schema.job_files import DERIVED
from meshcron.service.schema.views import definition
from tests.integration.agent.real_agent import RealAgent, environment, meshcron, wait_for
from tests.unit.api.samples import EVERY_FIELD

pytestmark = pytest.mark.slow


def cli(agent: RealAgent, *args: str, given: str = "", code: int = 0) -> str:
    """Run a command, and return its stdout, or its stderr if it is expected to fail."""
    command = [sys.executable, "-m", "meshcron", *args]
    env = environment(MESHCRON_DATA_DIR=str(agent.directory))
    done = subprocess.run(
        command, input=given, env=env, capture_output=True, encoding="utf-8", check=False, timeout=300
    )
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def many_jobs(count: int) -> list[dict[str, Any]]:
    return [{"name": f"j{number:04}", "schedule": "@manually", "command": "true"} for number in range(count)]


def add_resources(agent: RealAgent) -> None:
    cli(agent, "secret", "set", "KEY", given="not a real key")
    cli(agent, "calendar", "set", "holidays", "-", given="2090-01-01\n")
    agent.call("POST", "/v1/notify", {"name": "ops", "to": "ops@example.org", "server": "smtp://127.0.0.1:9"})


def test_export_and_apply_copy_every_job_field_to_an_empty_cluster(agent: RealAgent, tmp_path: Path) -> None:
    """The second cluster exports the same bytes as the first. It accepts no job until it has the secret, calendar and
    receiver that the jobs refer to."""
    add_resources(agent)
    plain = {"name": "backup", "schedule": "0 3 * * *", "command": "true", "crontab_days": True, "reboots": True}
    monitor = {"name": "router", "schedule": "@daily", "executor": "monitor", "grace": "5m"}
    alone = {"name": "snapshot", "schedule": "@yearly; 0 3 1 7 *", "command": "true", "standalone": True}
    inside = {"name": "dump", "schedule": "@yearly", "command": "true", "container": "db", "pipe_to": "gzip"}
    inside |= {"tags": {"meshcron.host": "nas"}}
    plain |= {"retry_on": "other"}
    for summary in ("5 created\n", "5 unchanged\n"):
        assert cli(agent, "apply", "-", given=json.dumps([EVERY_FIELD, plain, monitor, alone, inside])).endswith(
            summary
        )
    exported = {key for job in agent.call("GET", "/v1/export") for key in job}
    assert exported >= definition(Job(name="", schedule="")).keys() - DERIVED
    saved = cli(agent, "export")
    other = RealAgent(tmp_path / "other")
    other.start()
    try:
        assert "Try: meshcron secret set KEY" in cli(other, "apply", "-", given=saved, code=2)
        assert other.jobs() == []
        add_resources(other)
        cli(other, "apply", "-", given=saved)
        assert cli(other, "export") == saved
    finally:
        other.stop()


def test_apply_prints_the_machines_and_the_local_time_of_each_new_job(agent: RealAgent) -> None:
    cli(agent, "apply", "-", given="{name: old, schedule: '@daily', command: x}")
    nightly = {"schedule": "0 3 * * *", "starts_at": "2090-01-01T00:00:00Z"}
    jobs = [
        {"name": "old", "schedule": "@daily", "command": "changed"},
        {"name": "all", "command": "x"} | nightly,
        {"name": "db", "command": "x", "tags": {"role": "db"}, "timezone": "Asia/Tokyo"} | nightly,
        {"name": "router", "schedule": "0 3 * * *", "executor": "monitor"},
    ]
    variables = {"MESHCRON_DATA_DIR": str(agent.directory), "TZ": "Asia/Tokyo"}
    output = meshcron("apply", "-", stdin=json.dumps(jobs), **variables).stdout
    lines = [line.partition(" (in ")[0] for line in output.splitlines()]
    assert lines[-7:-2] == [
        'Added job "all": daily at 03:00 UTC, 12:00 here',
        "Runs on all machines, next 2090-01-01 12:00:00",
        'Added job "db": daily at 03:00 Asia/Tokyo',
        "Runs on machines with role=db, next 2090-01-02 03:00:00",
        'Added monitor "router": daily at 03:00 UTC, 12:00 here',
    ]
    assert output.count("Added") == 3


def test_an_interrupted_apply_of_5000_jobs_can_be_repeated(agent: RealAgent, tmp_path: Path) -> None:
    """One invalid job at the end rejects the whole file. After `apply` is killed, repeating it creates the remaining
    jobs. `--prune` keeps a job that was added manually."""
    jobs, file = many_jobs(5000), tmp_path / "jobs.json"
    cli(agent, "apply", "-", given=json.dumps([*jobs, {"name": "wrong"}]), code=2)
    assert agent.jobs() == []
    file.write_text(json.dumps(jobs))
    args = [sys.executable, "-m", "meshcron", "apply", str(file), "--data-dir", str(agent.directory)]
    with subprocess.Popen(args, env=environment(), stdout=subprocess.DEVNULL) as first:
        wait_for(lambda: agent.client("GET", "/v1/jobs/j0200").status == 200, "the first jobs", 120)
        first.kill()
    agent.add("by-hand")
    assert cli(agent, "apply", str(file)).endswith(" unchanged\n")
    assert json.loads(cli(agent, "export", "--json"))["jobs"][1:] == jobs
    output = cli(agent, "apply", "-", "--prune", given=json.dumps(jobs[:1]))
    assert sorted(output.splitlines()[:-1]) == [f"delete {job['name']}" for job in jobs[1:]]
    assert agent.jobs() == ["by-hand", "j0000"]


def test_apply_validates_a_chain_of_jobs_that_is_too_long_for_one_request(agent: RealAgent) -> None:
    """Each of 120 jobs runs after the previous one, and `apply` needs several requests to send them. It still refuses a
    cycle, and the deletion of a job that another depends on. It accepts the same chain in reverse order."""
    jobs = many_jobs(120)

    def chain(order: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return [job | {"parent_jobs": [order[at - 1]["name"]]} for at, job in enumerate(order)]

    assert "would run after itself" in cli(agent, "apply", "-", given=json.dumps(chain(jobs)), code=2)
    assert agent.jobs() == []
    cli(agent, "apply", "-", given=json.dumps([jobs[0], *chain(jobs)[1:]]))
    turned = chain(jobs[::-1])[1:]
    assert "j0118 runs after j0119, which" in cli(agent, "apply", "-", "--prune", given=json.dumps(turned), code=2)
    assert cli(agent, "apply", "-", given=json.dumps([jobs[-1], *turned])).endswith("120 changed\n")


def test_apply_stores_an_expired_one_time_job_with_a_warning(agent, tmp_path):
    """A job whose `@at` time has passed, as in an old export, is stored but does not run."""
    (tmp_path / "jobs.yaml").write_text("name: once\nschedule: '@at 2020-01-01T00:00:00Z'\ncommand: date\n")
    done = meshcron("apply", "-f", tmp_path / "jobs.yaml", "--data-dir", agent.directory)
    assert (done.returncode, agent.jobs(), agent.executions("once")) == (0, ["once"], [])
    assert "the time of once has passed" in done.stderr


@pytest.mark.parametrize("requests_before", [0, 1])
def test_apply_says_which_jobs_it_has_stored_before_a_pause(agent, tmp_path, monkeypatch, requests_before) -> None:
    file, write, requests = tmp_path / "jobs.json", apply._write, count()
    file.write_text(json.dumps(many_jobs(5)))

    def pause_and_write(client, body):
        if next(requests) == requests_before:
            agent.call("POST", "/v1/pause")
        write(client, body)

    monkeypatch.setattr(apply, "SENT_JOBS_MAX", 2)
    monkeypatch.setattr(apply, "_write", pause_and_write)
    result = CliRunner().invoke(root, ["--data-dir", str(agent.directory), "apply", str(file)])
    made = "meshcron resume. 2 of 5 changes were made: j0000, j0001. Repeat the command to make the rest\n"
    assert result.stderr.endswith(made if requests_before else "meshcron resume; no job was changed\n")
    assert len(agent.call("GET", "/v1/export")) == 2 * requests_before
