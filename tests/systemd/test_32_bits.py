"""meshcron on Debian for i386, alone and as the leader of 64-bit machines."""

import json
import shutil

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import http_jobs, i386, layers
from tests.systemd.clusters import INSTALL

pytestmark = [pytest.mark.systemd, pytest.mark.named]

BITS = "/opt/meshcron/bin/python -c 'import struct; print(8 * struct.calcsize(\"P\"))'"

FAR_JOBS = {
    "once": ("'@at 2040-02-29T12:00:00Z' --one", "2040-02-29T12:00:00Z"),
    "summer": ("'0 12 1 7 *' --one --tz Europe/Berlin --starts-at 2099-01-01", "2099-07-01T10:00:00Z"),
    "alone": ("@daily --standalone --on m1 --tz UTC --starts-at 2040-01-01T06:00:00Z", "2040-01-02T00:00:00Z"),
    "last": ("'@at 9999-12-31T23:00:00Z' --one", "9999-12-31T23:00:00Z"),
}
"""The arguments of each job, and its next run."""

PRINT_CATALOG = """
import json, sqlite3
from meshcron.store.shapes import CATALOG
database = sqlite3.connect("file:/var/lib/meshcron/database?mode=ro", uri=True)
database.execute("BEGIN")
rows = {table: database.execute(f"SELECT * FROM {table}").fetchall() for table in CATALOG}
meta = {key: value for key, value in rows["meta"] if not key.startswith(("heard ", "continuity"))}
rows["meta"] = (meta | {"digest": meta["digest"].split()[:2]}).items()
print(json.dumps({table: list(map(repr, rows[table])) for table in CATALOG}))
"""
"""Prints the rows that each replica computes from the log. It leaves out what is local: the descriptions that the agent
has heard from others, when it had a leader, and the name of the build after the checksum."""

UNIT_TESTS = "tests/unit/core/schedule tests/unit/domain/test_moments.py tests/unit/formats tests/unit/store"


def led_by_32_bits(machines):
    """Three voters, of which the first has 32 bits. It has joined a cluster that a 64-bit machine created."""
    leader, founder, third = i386.add(machines), machines.add_with_package(), machines.add_with_package()
    founder.run(INSTALL)
    code = founder.run("meshcron invite --uses 2").split()[-1]
    leader.run("mkdir /etc/meshcron && echo 'priority = 200' >/etc/meshcron/meshcron.toml")
    leader.run(f"/src/scripts/install --invite {code}", timeout=600)
    third.run(f"{INSTALL} --invite {code}")
    wait_for(lambda: founder.json("meshcron status --json")["mesh"]["voters"] == 3, "three voters", 120)
    wait_for(lambda: leader_of(founder) == "m1", "the 32-bit leader", 120)
    return leader, founder, third


def leader_of(machine):
    return machine.json("meshcron status --json")["mesh"]["leader"]


def add_far_dates(leader):
    for name, (arguments, _) in FAR_JOBS.items():
        leader.run(f"meshcron add {name} {arguments} -- true")
    leader.run("meshcron add paused @daily --one -- true && meshcron pause paused --until 2099-07-01T10:00:00Z")
    leader.run("meshcron pause --on m3 --until 2099-07-01T10:00:00Z")


def check_far_dates(leader, *followers):
    for machine in leader, *followers:
        jobs = {job["name"]: job for job in machine.json("meshcron ls --json")}
        assert {name: jobs[name]["next"] for name in FAR_JOBS} == {name: due for name, (_, due) in FAR_JOBS.items()}
        assert jobs["paused"]["paused_until"] == "2099-07-01T10:00:00Z"
    for command in "meshcron ls", "meshcron status", "/src/scripts/api GET /ui/":
        assert "2099" in leader.run(command), command


def check_scheduled_runs(leader):
    def successful_machines():
        return {run["node_name"] for run in leader.json("meshcron history often --status success --json")}

    leader.run("meshcron add often '@every 2s' --all -- 'echo größe'")
    wait_for(lambda: successful_machines() == {"m1", "m2", "m3"}, "a run on each machine", 60)
    leader.run("meshcron disable often")


def check_http_jobs(leader):
    http_jobs.start_site(leader, "python3")
    for name, pattern in ("found", "done [0-9]+"), ("absent", "done [a-z]+"):
        request = f"--http https://127.0.0.1:8000/{name} --expect-body '{pattern}'"
        leader.run(f"meshcron add {name} @manually --on m1 {request}")
    assert [leader.attempt(f"meshcron run {name} --wait").returncode for name in ("found", "absent")] == [0, 1]
    assert "does not contain 'done [a-z]+'" in leader.run("meshcron output absent")
    assert http_jobs.requests(leader) == ["/found sender", "/absent sender"]


def check_equal_data(voters):
    def common_catalog():
        first, *others = (json.loads(voter.run("/opt/meshcron/bin/python", stdin=PRINT_CATALOG)) for voter in voters)
        different_rows = [set(rows) ^ set(other[table]) for other in others for table, rows in first.items()]
        print("different rows:", set().union(*different_rows))  # pytest shows it after a failure
        return not any(different_rows) and first

    catalog = wait_for(common_catalog, "equal data", 60)
    assert (len(catalog["job_states"]), len(catalog["members"]), len(catalog["executions"]) >= 5) == (8, 3, True)


def test_a_32_bit_agent_leads_64_bit_voters_with_equal_data_far_dates_and_http_jobs(machines):
    voters = led_by_32_bits(machines)
    assert [voter.run(BITS) for voter in voters] == ["32\n", "64\n", "64\n"]
    leader = voters[0]
    check_scheduled_runs(leader)
    add_far_dates(leader)
    check_far_dates(*voters)
    check_http_jobs(leader)
    check_equal_data(voters)
    assert leader_of(voters[1]) == "m1"

    leader.run("systemctl restart meshcron")
    check_far_dates(*voters)
    check_equal_data(voters)
    assert [voter.name for voter in voters if "Traceback" in voter.journal()] == []


def test_the_unit_tests_of_schedules_formats_and_the_store_pass_on_32_bits(machines, tmp_path):
    shutil.copytree(layers.CHECKOUT / "tests", tmp_path / "layer/src/tests")
    machine = i386.add(machines, tmp_path / "layer", i386.pytest_wheels())
    machine.run("python3.15 -m venv /opt/meshcron")
    machine.run("/opt/meshcron/bin/pip install --no-compile /wheels/*", timeout=600)
    assert machine.run(BITS) == "32\n"
    summary = machine.run(
        f"cd /src && /opt/meshcron/bin/pytest -q -rs --tb=short -m 'not nightly' {UNIT_TESTS}", timeout=1500
    )
    print(summary)
    assert "skipped" not in summary.splitlines()[-1]
