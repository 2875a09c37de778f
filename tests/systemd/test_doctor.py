"""`meshcron doctor` names the cause of each common fault. The tests share one cluster, and each repairs its fault."""

import json
import re
from contextlib import contextmanager

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd.machines import Machines

pytestmark = [pytest.mark.systemd, pytest.mark.named]

INSTALL = "/opt/meshcron/bin/meshcron install --no-start"
KEY_FILE = "/etc/meshcron/cluster.key"
EXTRA_CONFIG = "/etc/meshcron/conf.d/test.toml"
DROP_IN = "/etc/systemd/system/meshcron.service.d/test.conf"
RESTART = "systemctl daemon-reload; systemctl reset-failed meshcron; systemctl restart meshcron"
ALL_PORTS = "TCP ports 8946, 8947 and 8948"
VERDICTS = {"drop": "timed out", "reject with tcp reset": "connection refused"}


def write(machine, file, text):
    machine.run(f"umask 077; mkdir -p $(dirname {file}); cat >{file}", stdin=text)


def is_healthy(members):
    if any(one.attempt("meshcron status").returncode for one in members):
        return False
    return [(one["Status"], one["voter"]) for one in members[0].json("meshcron members --json")] == [(1, True)] * 3


@pytest.fixture(scope="module")
def network(disk_layers, tmp_path_factory):
    """Three members, of which m1 leads, and a fourth machine with the key that has not started its agent."""
    with Machines(tmp_path_factory.mktemp("machines"), *disk_layers) as machines:
        first, *others = (machines.add_with_package() for _ in range(4))
        for machine in machines.all:
            machine.run(INSTALL)
            write(machine, "/etc/meshcron/conf.d/priority.toml", f"priority = {200 if machine is first else 100}\n")
        first.run("systemctl start meshcron")
        wait_for(lambda: first.attempt("meshcron status").returncode == 0, "the first machine", 60)
        for machine in others:
            write(machine, KEY_FILE, first.run("meshcron key show --secret"))
        for machine in others[:2]:
            machine.run("systemctl start meshcron")
        yield machines


@pytest.fixture
def cluster(network):
    wait_for(lambda: is_healthy(network.all[:3]), "a healthy cluster", 120)
    return network.all[:3]


@pytest.fixture
def newcomer(network, cluster):
    """The fourth machine, which has not joined. Teardown resets it and removes it from the cluster."""
    machine = network.all[3]
    key = machine.run(f"cat {KEY_FILE}")
    yield machine
    machine.run(f"systemctl stop meshcron; umount /var/lib/meshcron; rm -rf /var/lib/meshcron/* {EXTRA_CONFIG}")
    machine.run("systemctl reset-failed meshcron || true")
    write(machine, KEY_FILE, key)
    cluster[0].attempt("meshcron members rm m4")


@contextmanager
def firewall(machine, hook, rule):
    chain = f"chain {hook}_rules {{ type filter hook {hook} priority 0; {rule}; }}"
    machine.run("nft -f -", stdin=f"table inet test {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        machine.run("nft flush ruleset")


def doctor(machine, exit_code=1):
    """Run `doctor` and return its findings. Every warning and problem must have a remedy other than `doctor` itself."""
    done = machine.attempt("meshcron doctor --json")
    print(machine.name, done.stdout, done.stderr)
    assert (done.returncode, done.stderr) == (exit_code, "")
    assert "meshcron doctor" not in done.stdout
    findings = json.loads(done.stdout)["findings"]
    assert all(one["remedy"] for one in findings if one["status"] in {"warning", "problem"})
    return findings


def messages(findings, check, status="problem"):
    return "\n".join(one["message"] for one in findings if (one["check"], one["status"]) == (check, status))


def not_ready(machine, reason):
    """Wait until `/ready` responds with 503 and this reason. `status` must then exit with 4, and not suggest itself."""
    wait_for(lambda: reason in machine.run("curl -s localhost:8080/ready"), reason, 60)
    assert machine.run("curl -s -o /dev/null -w '%{http_code}' localhost:8080/ready") == "503"
    done = machine.attempt("meshcron status")
    assert done.returncode == 4
    assert "meshcron status" not in done.stdout + done.stderr


def check_runs_jobs(leader, machine):
    """Restart an agent, so that no connection predates its firewall, and run a command on it."""
    machine.run(RESTART)
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 60)
    assert leader.run(f"meshcron exec --on {machine.name} -- 'echo $((6 * 7))'").endswith("42\n")


def test_doctor_finds_no_problem_in_a_healthy_cluster(network, cluster):
    """`doctor` runs on every machine, and reports its checks as ok. Its test connections cause no handshake errors in
    the agents' logs."""
    first = cluster[0]
    first.run("meshcron add nightly @daily --one -- true")
    first.run("meshcron backup /root/backup")
    first.run(f"meshcron notify add hook {network.webhook.url} && meshcron notify test hook")
    before = [machine.journal().count("handshake") + machine.journal().count("refused") for machine in cluster]
    for machine in cluster:
        findings = doctor(machine, 0)
        # The check of the notification receivers is the only exception.
        assert {one["check"] for one in findings if one["status"] != "ok"} <= {"receivers"}
    assert [machine.journal().count("handshake") + machine.journal().count("refused") for machine in cluster] == before
    print(first.run("meshcron doctor"))


@pytest.mark.parametrize("verdict", VERDICTS)
def test_doctor_reports_blocked_inbound_ports_on_the_blocked_machine_and_on_its_peer(cluster, verdict):
    (first, _, third), error = cluster, VERDICTS[verdict]
    with firewall(third, "input", f"tcp dport 8946-8948 {verdict}"):
        check_runs_jobs(first, third)
        both = f"m1, m2 cannot connect to this machine on {ALL_PORTS}: {error}"
        wait_for(lambda: both in messages(doctor(third), "ports"), "m2's report, which can follow the leader's", 30)
        cause = f"{ALL_PORTS}: {error}. That agent is running, so a firewall blocks the connection"
        assert messages(doctor(first), "ports") == f"this machine cannot connect to m3 ({third.address}) on {cause}"


@pytest.mark.parametrize("verdict", VERDICTS)
def test_doctor_reports_blocked_outbound_ports(cluster, verdict):
    (first, _, third), error = cluster, VERDICTS[verdict]
    with firewall(third, "output", f"tcp dport 8946-8948 {verdict}"):
        check_runs_jobs(first, third)
        cause = f"{ALL_PORTS}: {error}. That agent is running, so a firewall blocks the connection"
        assert f"this machine cannot connect to m1 ({first.address}) on {cause}" in messages(doctor(third), "ports")


def test_doctor_blames_a_firewall_when_connections_are_rejected_with_icmp_errors(cluster):
    """A firewall rejects connections to a running agent. Some are refused and others time out, because the kernel
    limits its ICMP errors. `doctor` must blame the firewall in both cases."""
    first, _, third = cluster
    with firewall(third, "input", "tcp dport 8946-8948 reject"):
        check_runs_jobs(first, third)
        lines = messages(doctor(first), "ports").splitlines()
    assert sorted(re.findall(r"\b894\d\b", " ".join(lines))) == ["8946", "8947", "8948"]
    assert all(line.endswith("That agent is running, so a firewall blocks the connection") for line in lines)


def test_doctor_reports_a_blocked_join_port_on_a_working_member(cluster):
    """Existing members do not need the join port, so only a probe from another machine reveals that it is blocked."""
    with firewall(cluster[2], "input", "tcp dport 8946 drop"):
        expected = "m1, m2 cannot connect to this machine on TCP port 8946: timed out. A firewall blocks the connection"
        assert messages(doctor(cluster[2]), "ports") == expected


@pytest.mark.parametrize("verdict", VERDICTS)
def test_doctor_reports_blocked_outbound_ports_before_a_machine_joins(cluster, newcomer, verdict):
    with firewall(newcomer, "output", f"tcp dport 8946-8948 {verdict}"):
        newcomer.run(RESTART)
        wait_for(lambda: newcomer.attempt("test -e /var/lib/meshcron/agent.json").returncode == 0, "the agent")
        findings = doctor(newcomer)
    expected = f"cannot connect to the agent at {cluster[0].address} on TCP port 8946: {VERDICTS[verdict]}"
    assert expected in messages(findings, "ports")
    assert not messages(findings, "key", "ok")


@pytest.mark.parametrize("voter", ["auto", "never"])
def test_a_blocked_mesh_port_is_no_problem_on_a_machine_without_a_vote(cluster, newcomer, voter):
    write(newcomer, EXTRA_CONFIG, f'voter = "{voter}"\n')
    with firewall(newcomer, "input", "tcp dport 8947 drop"):
        check_runs_jobs(cluster[0], newcomer)
        for machine in (cluster[0], newcomer):
            assert "cannot connect to m4. It runs jobs" in messages(doctor(machine, 0), "ports", "ok")


def test_a_worker_with_a_blocked_publish_port_runs_jobs(cluster, newcomer):
    write(newcomer, EXTRA_CONFIG, 'voter = "never"\n')
    with firewall(newcomer, "input", "tcp dport 8948 drop"):
        check_runs_jobs(cluster[0], newcomer)


def test_doctor_reports_a_voter_that_is_blocked_in_both_directions(cluster):
    first, _, third = cluster
    rule = "tcp dport 8946-8948 drop"
    with firewall(third, "input", rule), firewall(third, "output", rule):
        not_ready(third, "no majority of the voters")
        assert f"cannot connect to m1 ({first.address}) on {ALL_PORTS}" in messages(doctor(third), "ports")


def test_doctor_warns_if_multicast_is_dropped_between_members(cluster):
    """A firewall drops multicast between machines that are already members. They keep working without it, so `doctor`
    only warns, and exits with code 0."""
    with firewall(cluster[2], "input", f"udp dport 5353 ip saddr != {cluster[2].address} drop"):
        assert "multicast does not pass between" in messages(doctor(cluster[2], 0), "multicast", "warning")


def test_doctor_reports_blocked_multicast_on_a_new_machine(newcomer):
    """A firewall on a new machine drops its mDNS packets, so the machine forms a cluster of its own. `doctor` reports
    that multicast is blocked."""
    with (
        firewall(newcomer, "output", "udp dport 5353 drop"),
        # Members may know this address from another test, so their join requests are dropped too.
        firewall(newcomer, "input", f"tcp dport 8946 ip saddr != {{ 127.0.0.1, {newcomer.address} }} drop"),
    ):
        newcomer.run(RESTART)
        wait_for(lambda: newcomer.attempt("meshcron status").returncode == 0, "a cluster of its own")
        assert "multicast is blocked on this machine" in messages(doctor(newcomer), "multicast")


def test_doctor_reports_a_wrong_cluster_key(cluster, newcomer):
    """A new machine has the wrong cluster key. If it only discovers the cluster by mDNS, `doctor` says that the key may
    be wrong. If its `join` setting names a member, `doctor` says that the two keys differ."""
    newcomer.run(f"rm {KEY_FILE}; meshcron key new --file {KEY_FILE}; {RESTART}")
    wait_for(lambda: "another cluster" in newcomer.attempt("meshcron status").stderr, "the warning")
    assert "may be wrong: another cluster is on this network" in messages(doctor(newcomer), "key")
    write(newcomer, EXTRA_CONFIG, f'join = ["{cluster[0].address}"]\n')
    newcomer.run("systemctl stop meshcron; rm -rf /var/lib/meshcron/*")
    assert messages(doctor(newcomer), "key").endswith(f"differs from that of {cluster[0].address}")


def test_doctor_names_the_machine_with_a_wrong_clock(cluster):
    first, _, third = cluster
    library = third.run("ls /usr/lib/*/faketime/libfaketimeMT.so.1").strip()
    write(third, DROP_IN, f"[Service]\nEnvironment=LD_PRELOAD={library} FAKETIME=+10m DONT_FAKE_MONOTONIC=1\n")
    try:
        third.run(RESTART)
        wait_for(lambda: is_healthy(cluster), "the restart", 60)
        for machine in (first, third):
            found = messages(doctor(machine), "clocks")
            assert found == "the clock of m3 is 10 min ahead of the cluster's time"
    finally:
        third.run(f"rm {DROP_IN}; {RESTART}")


def test_doctor_reports_a_full_disk_whether_or_not_the_agent_runs(newcomer):
    newcomer.run(f"mkdir -p /var/lib/meshcron; mount -t tmpfs -o size=48m,mode=700 tmpfs /var/lib/meshcron; {RESTART}")
    wait_for(lambda: newcomer.attempt("meshcron status").returncode == 0, "the agent", 60)
    for command in ("true", "systemctl stop meshcron"):
        newcomer.attempt(f"{command}; cat /dev/zero >>/var/lib/meshcron/filler")
        found = messages(doctor(newcomer), "disk")
        assert found.startswith("the disk of /var/lib/meshcron is ")
        assert "full" in found


def test_doctor_explains_why_the_agent_is_not_running(cluster):
    """The agent is down because its service is stopped, a setting is unknown, or a port is in use. In each case,
    `doctor` names the cause."""
    first, _, third = cluster
    try:
        third.run("systemctl stop meshcron")
        findings = doctor(third)
        assert messages(findings, "agent") == "the agent is not running: the service is stopped"
        # Without its agent, `doctor` passes only local checks, and claims nothing about the cluster.
        assert {one["check"] for one in findings if one["status"] == "ok"} == {
            "configuration",
            "multicast",
            "key",
            "disk",
        }
        assert "connection refused. Its agent is stopped, or a firewall" in messages(doctor(first), "ports")

        write(third, EXTRA_CONFIG, "slotz = 3\n")
        third.attempt(RESTART)
        findings = doctor(third)
        assert f"{EXTRA_CONFIG}: slotz: there is no such key" in messages(findings, "configuration")
        assert "the service failed" in messages(findings, "agent")

        third.run(f"rm {EXTRA_CONFIG}; mkdir -p /run/sshd; systemd-run --unit=squatter /usr/sbin/sshd -D -p 8947")
        wait_for(lambda: ":8947" in third.run("ss -ltn"), "the other program")
        third.attempt(RESTART)
        assert "TCP port 8947 (mesh_port) is in use by sshd (pid" in messages(doctor(third), "agent")
    finally:
        third.run(f"rm -f {EXTRA_CONFIG}; systemctl stop squatter; {RESTART}")


def test_doctor_offers_the_drop_in_that_orders_a_nofail_disk(machines):
    """The name of the unit has an escape. test_shutdown.py shows the effect of the drop-in."""
    machine = machines.add_with_package()
    machine.run("echo 'tmpfs /srv/my-disk tmpfs nofail' >/etc/fstab && systemctl daemon-reload")
    machine.run("systemctl start /srv/my-disk && /opt/meshcron/bin/meshcron install")

    def offers():
        return [one for one in machine.json("meshcron doctor --json")["findings"] if "nofail" in one["message"]]

    [offer] = offers()
    lines = offer["remedy"].split('"')[1:4:2]
    assert (offer["status"], lines) == ("ok", ["[Unit]", r"After=srv-my\x2ddisk.mount"])
    machine.run("install -D -m 644 /dev/stdin /etc/systemd/system/meshcron.service.d/override.conf", "\n".join(lines))
    machine.run("systemctl daemon-reload")
    assert offers() == []
