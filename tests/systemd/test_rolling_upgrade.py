"""scripts/upgrade-rolling over real ssh, on a cluster of the last release."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import checker
from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers
from tests.systemd.artifacts import check_scripts

pytestmark = [pytest.mark.systemd, pytest.mark.named]

LONG_SECONDS = 1200
"""The timeout of commands that run pip."""

RELEASED_INSTALLATION = """set -e
cd /released
python3.15 -m venv /opt/meshcron
/opt/meshcron/bin/pip install .
ln -sf /opt/meshcron/bin/meshcron /usr/local/bin/
meshcron up --print-unit >/etc/systemd/system/meshcron.service
"""

HOSTS = {"m1": "10.77.0.1", "m2": "admin@10.77.0.2", "m3": "root@10.77.0.3"}
UPGRADE = "/src/scripts/upgrade-rolling"
PID = "systemctl show --value -p MainPID meshcron"
EXECUTIONS = "/src/scripts/api GET '/v1/executions/{}?_start=0&_end=5000'"

ARMED_US = 4 * checker.SECOND_US
"""Ticks that are due this long after a restart still count as affected by it, because the leader decides a tick up to
`horizon` (3 s) ahead."""


def allow_ssh(cluster):
    """Let the first machine log in everywhere: on the second as a user with sudo, whose shell prints a greeting."""
    key = cluster[0].run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub")
    for machine in cluster:
        machine.run("mkdir -p .ssh && cat >.ssh/authorized_keys && systemctl start ssh", key)
        cluster[0].run(f"ssh-keyscan {machine.address} >>.ssh/known_hosts")
    cluster[1].run("""set -e
        useradd -m -s /bin/bash admin && mv .ssh ~admin && chown -R admin ~admin && echo 'echo Welcome' >~admin/.bashrc
        echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
    """)


def voters(machine):
    done = machine.attempt("meshcron status --json")
    return done.returncode == 0 and re.search(r'"voters": *3', done.stdout)


@pytest.fixture
def cluster(machines):
    """Three voters of the last release, installed with pip."""
    cluster = [machines.add(layers.last_release()) for _ in HOSTS]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: machine.run(RELEASED_INSTALLATION, timeout=LONG_SECONDS), cluster))
    cluster[0].run("mkdir -p .ssh && systemctl enable --now meshcron")
    wait_for(lambda: cluster[0].attempt("meshcron status").returncode == 0, "the first agent", 120)
    key = cluster[0].run("meshcron key show --secret")
    for machine in cluster[1:]:
        machine.run("umask 077; mkdir /etc/meshcron; cat >/etc/meshcron/cluster.key", key)
        machine.run("systemctl enable --now meshcron")
    allow_ssh(cluster)
    wait_for(lambda: all(map(voters, cluster)), "three voters", 180)
    return cluster


def leader_first(cluster):
    leader = cluster[0].json("meshcron status --json")["mesh"]["leader"]
    return sorted(cluster, key=lambda machine: machine.name != leader)


def upgrade(cluster, order, options=""):
    hosts = " ".join(HOSTS[machine.name] for machine in order)
    done = cluster[0].attempt(f"{UPGRADE} {options} {hosts}", timeout=LONG_SECONDS)
    print(done.stdout, done.stderr)
    return done


def upgraded(done):
    return re.findall(r"^== Upgrading (\S+)", done.stdout, re.MULTILINE)


def restart(machine):
    """The downtime of the agent's only restart: from systemd's stop until the new agent logs that it is ready."""
    journal = machine.run("journalctl --no-pager -o short-unix -u meshcron")
    [stopped] = re.finditer(r"^(\S+) .*Stopping meshcron", journal, re.MULTILINE)
    ready = re.search(r"^(\S+) .*: ready at ", journal[stopped.end() :], re.MULTILINE)
    stopped_us, ready_us = (round(float(found[1]) * checker.SECOND_US) for found in (stopped, ready))
    return checker.Down(machine.name, stopped_us - checker.SECOND_US, ready_us + ARMED_US)


def test_48_rolling_upgrade_and_key_rotation_lose_no_tick(cluster, tmp_path):
    first = cluster[0]
    command = checker.COMMAND.format(file="/root/starts")
    for name, where in {"one": "--one", "all": "--all"}.items():
        first.run(f"meshcron add {name} '* * * * * *' {where} --concurrency allow -- \"$(cat)\"", command)
        job = first.json(f"/src/scripts/api GET /v1/jobs/{name}") | {"history": {"runs": 5000}}  # keep every record
        first.run("/src/scripts/api POST /v1/jobs -H 'Content-Type: application/json' -d @-", json.dumps(job))
    old = first.json("meshcron status --json")
    order = leader_first(cluster)

    done = upgrade(cluster, order)
    assert done.returncode == 0
    assert upgraded(done) == [machine.name for machine in (*order[1:], order[0])]
    [version] = {one["version"] for one in first.json("meshcron members --json")}
    assert version != old["agent"]["version"]
    assert done.stdout.endswith(f"All listed machines run {version}.\n")
    check_scripts(first)
    again = upgrade(cluster, order)
    assert (again.returncode, upgraded(again)) == (0, [])

    # Rotate the cluster key.
    order[-1].run("meshcron key rotate")
    [fingerprint] = {machine.json("meshcron status --json")["mesh"]["fingerprint"] for machine in cluster}
    assert fingerprint != old["mesh"]["fingerprint"]
    time.sleep(10)  # more ticks, with the new key

    until_us = checker.now_us() // checker.SECOND_US * checker.SECOND_US
    jobs = [checker.Job("one", 1), checker.Job("all", frozenset(HOSTS))]
    time.sleep(checker.SETTLE_US / checker.SECOND_US)
    records = checker.settled(jobs, lambda name: first.json(EXECUTIONS.format(name)), (), until_us, 60)
    (tmp_path / "starts").write_text("".join(machine.run("cat /root/starts") for machine in cluster))
    starts = checker.read_starts(tmp_path / "starts")
    restarts = [restart(machine) for machine in cluster]
    for job, excuses in zip(jobs, ((), restarts), strict=True):
        found = checker.check(job, starts, records, excuses, until_us)
        print(f"{job.name}: {found.ticks} ticks, {found.line}", *found.late, *found.excused, sep="\n")
        assert found.clean, "\n".join(found.missing + found.doubled)
        assert [line for line in found.excused if "recorded as skipped" not in line] == []

    # The key file that was created manually must now have the new key.
    for machine in cluster:
        machine.run("meshcron install")
        assert machine.json("meshcron status --json")["mesh"]["fingerprint"] == fingerprint


def test_rolling_upgrade_stops_at_the_first_problem(cluster):
    leader, second, third = order = leader_first(cluster)

    def stopped(why, machines):
        """Run an upgrade that must fail with `why`, and return the machines whose upgrade began. No other agent may
        restart."""
        before = {machine.name: machine.run(PID) for machine in cluster}
        done = upgrade(cluster, machines)
        assert (done.returncode, why in done.stderr) == (1, True)
        assert {one.name for one in cluster if one.run(PID) != before[one.name]} <= set(upgraded(done))
        return upgraded(done)

    third.run("systemctl stop ssh")
    assert stopped(f"cannot query the agent on {HOSTS[third.name]}", order) == []
    third.run("systemctl start ssh && systemctl stop meshcron")
    wait_for(lambda: "failed" in leader.run("meshcron members"), "the failure", 60)
    assert stopped(f"offline or leaving, as seen from {leader.name}: {third.name}", order[:2]) == []
    third.run("systemctl start meshcron")
    wait_for(lambda: all(map(voters, cluster)) and "failed" not in leader.run("meshcron members"), "its return", 120)

    leader, second, third = order = leader_first(cluster)
    second.run("mv /wheels /no-wheels")
    assert stopped(f"the installation failed on {second.name}", order) == [second.name]
    second.run("mv /no-wheels /wheels")

    # The installation succeeds, but another voter fails meanwhile.
    with ThreadPoolExecutor() as pool:
        running = pool.submit(upgrade, cluster, order, "--timeout 10")
        wait_for(lambda: second.attempt("test -d /opt/tmp.*").returncode == 0, "the installation", 300)
        third.run("systemctl stop meshcron")
        done = running.result()
    assert (done.returncode, upgraded(done)) == (1, [second.name])
    assert re.search(rf"not healthy after 10 s: offline or leaving, as seen from m.: {third.name}", done.stderr)

    third.run("systemctl start meshcron")
    wait_for(lambda: upgrade(cluster, order, "--dry-run").returncode == 0, "a healthy cluster", 120)
    done = upgrade(cluster, order)
    assert (done.returncode, set(upgraded(done))) == (0, {third.name, leader.name})
