"""A user in Berlin adds, imports and corrects jobs on two machines, and then keeps them in a file."""

from __future__ import annotations

import json
import re
import shlex
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tests.integration.agent.real_agent import meshcron
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.programs import needs
from tests.unit.test_scripts import run

pytestmark = [pytest.mark.slow, needs("curl")]

BERLIN = "Europe/Berlin"


@pytest.fixture
def cluster(tmp_path):
    real = RealCluster(tmp_path / "agents", ["first", "second"])
    try:
        real["first"].start(TZ=BERLIN)
        yield real
    finally:
        real.close()


def typed(agent, line):
    done = meshcron("--data-dir", agent.directory, *shlex.split(line), TZ=BERLIN)
    assert done.returncode == 0, done
    return done.stdout


def local_time(agent, name):
    first = json.loads(typed(agent, f"next {name} --json"))[0]
    return f"{datetime.fromisoformat(first).astimezone(ZoneInfo(BERLIN)):%H:%M}"


def test_exactly_the_jobs_of_the_file_run_where_and_when_they_were_meant_to(cluster, tmp_path):
    first, second = cluster.agents
    crontab, file, old = tmp_path / "crontab", tmp_path / "jobs.yaml", tmp_path / "dump.old"
    crontab.write_text(f"SHELL=/bin/bash\nDIR={tmp_path}\n15 4 * * * rm -f $DIR/*.tmp\n30 5 * * * date\n0 6 * * * id\n")
    old.touch()
    import_crontab = f"import crontab {crontab} --tz {BERLIN}"  # like cron, it reads /etc/localtime and not TZ

    typed(first, "add backup '0 3 * * *' -- true")
    second.start(TZ=BERLIN)
    cluster.heal(1, FORM_SECONDS)
    added = run("job-add", "dump", "0 3 * * *", "true", "role=db", MESHCRON_DATA_DIR=first.directory, TZ=BERLIN)
    assert added.returncode == 0, added

    typed(first, f"{import_crontab} --yes")
    typed(first, "set rm-first -- 'rm -f $DIR/*.old'")
    typed(first, "set date-first --schedule '45 5 * * *'")
    typed(first, f"{import_crontab} --take-over --yes")
    assert not re.search(r"(?m)^\d", crontab.read_text())

    jobs = typed(first, "export").replace("name: date-first", "name: report").split("\n\n")
    file.write_text("\n\n".join(job for job in jobs if "name: id-first" not in job))
    typed(second, f"apply -f {file} --prune --yes")

    expected = {
        "backup": ("03:00", ["first"]),
        "dump": ("03:00", ["second"]),
        "report": ("05:45", ["first"]),
        "rm-first": ("04:15", ["first"]),
    }
    stored = first.call("GET", "/v1/jobs")
    assert {job["name"]: job["disabled"] for job in stored} == dict.fromkeys(expected, False)
    for name, meant in expected.items():
        typed(first, f"run {name} --wait")
        manual = [execution for execution in first.executions(name) if execution["trigger"] == "manual"]
        assert (local_time(second, name), [execution["node_name"] for execution in manual]) == meant
    assert not old.exists()

    typed(first, f"{import_crontab} --take-over --yes")
    typed(first, f"apply -f {file} --prune --yes")
    assert first.jobs() == sorted(expected)
