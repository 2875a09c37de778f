"""`meshcron import ofelia` against the real API. `systemd/test_import_ofelia.py` has the real engines."""

import pytest

from meshcron.domain.model import HOST_TAG
from tests.fake_engine import fake_engine
from tests.integration.cli.real_api import api, cli, data  # noqa: F401

DUMP = {"schedule": "0 0 3 * * *", "command": "pg_dumpall -f '/backup/all db'"}


def labels(**jobs):
    found = {f"ofelia.job-exec.{name}.{key}": value for name, job in jobs.items() for key, value in job.items()}
    return found | {"ofelia.enabled": "true"}


@pytest.fixture
def containers(cli, tmp_path, monkeypatch):  # noqa: F811
    """A function that sets the containers of this machine."""
    monkeypatch.setenv("PATH", str(tmp_path))
    yield lambda found: fake_engine(tmp_path / "docker", found)
    for name in jobs(cli):
        cli("rm", name)


def jobs(run):
    return {job["name"]: job for job in data(run("export", "--json"))["jobs"] if job["name"] != "bench_job"}


def test_labels_become_disabled_jobs_of_this_machine_after_a_confirmation(cli, containers):  # noqa: F811
    """The labels `privileged` and `tags` might come from an image, and have no effect."""
    more = {"user": "postgres", "environment": '["A=1"]', "no-overlap": "true", "privileged": "true", "tags": "a=b"}
    containers({"db": labels(dump=DUMP | more), "web": {"ofelia.job-exec.x.command": "true"}})
    plan = cli("import", "ofelia", "--dry-run").output
    assert DUMP["command"] in plan
    assert "db-dump: these labels are not imported: privileged, tags" in plan
    assert "nothing was changed" in cli("import", "ofelia", typed="n\n", code=130).output
    assert jobs(cli) == {}

    output = cli("import", "ofelia", "--tz", "Europe/Berlin", typed="y\n").output
    assert "Stop Ofelia, then run: meshcron enable db-dump" in output
    [(machine,)] = [job["tags"].values() for job in jobs(cli).values()]
    assert f"db on {machine}" in plan
    assert jobs(cli) == {
        "db-dump": DUMP
        | {"name": "db-dump", "container": "db", "tags": {HOST_TAG: machine}, "timezone": "Europe/Berlin"}
        | {"disabled": True, "shell": False, "run_as_user": "postgres", "env": {"A": "1"}, "concurrency": "forbid"}
    }


def test_no_job_is_replaced(cli, containers):  # noqa: F811
    """Not by a second import, and not by a label that leads to the name of another job."""
    cli("add", "db-own", "@daily", "--disabled", "--", "true")
    containers({"db": labels(dump=DUMP, **{"a-b": DUMP})})
    cli("import", "ofelia", "--yes")
    before = jobs(cli)
    other = DUMP | {"command": "other"}
    containers({"db": labels(dump=other, own=other), "db-a": labels(b=other)})
    output = cli("import", "ofelia", "--yes", code=2).output
    assert "db-dump: already imported" in output
    assert "not imported: db-a-b, db-own." in output
    assert jobs(cli) == before


def test_unsupported_jobs_are_listed_and_the_others_imported(cli, containers):  # noqa: F811
    five = DUMP | {"schedule": "0 3 * * *"}
    containers({"db": labels(five=five, bad=DUMP | {"environment": "=1"}) | {"ofelia.job-local.host.command": "id"}})
    output = cli("import", "ofelia", "--yes", code=2).output
    assert "db-host: skipped, because it is a job-local" in output
    assert "db-five: the first of the five fields is the minute" in output
    assert "not imported: db-bad, db-host." in output
    assert 'or create them with "meshcron add"' in output
    assert list(jobs(cli)) == ["db-five"]


def test_a_machine_without_labels(cli, containers):  # noqa: F811
    containers({"db": {}})
    assert "no running container has the label" in cli("import", "ofelia", code=3).output
