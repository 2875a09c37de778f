"""The result of a job in a container is that of its command, and of `--pipe-to`. Uses Debian's Podman and dockerd."""

import json
import shlex

import pytest

from meshcron.domain.job_fields import FIELDS
from tests.integration.agent.real_agent import wait_for
from tests.systemd import engines
from tests.systemd.clusters import INSTALL
from tests.systemd.container_jobs import add, result, sleeping

pytestmark = [pytest.mark.systemd, pytest.mark.named]

UNKNOWN = ("lost", "the connection to the container engine ended before the command in db, so its result is unknown")

PROXY = """
import select, socket, socketserver

class Relay(socketserver.BaseRequestHandler):
    def handle(self):
        with socket.socket(socket.AF_UNIX) as daemon:
            daemon.connect("/run/docker.sock")
            peers = {self.request: daemon, daemon: self.request}
            while peers and (ready := select.select(list(peers), [], [], 4)[0]):
                for one in ready:
                    if data := one.recv(65536):
                        peers[one].sendall(data)
                    else:
                        peers.pop(one).shutdown(socket.SHUT_WR)

socketserver.ThreadingTCPServer(("127.0.0.1", 2375), Relay).serve_forever()
"""
"""A proxy for Docker's socket that closes a connection after 4 idle seconds."""


def machine_with(machines, engine):
    machine = engines.add_machine(machines, engine)
    engines.start_container(machine, engine, "db")
    machine.run(INSTALL)
    return machine


def keep(name):
    return "--pipe-to " + shlex.quote(f"cat >/root/{name}.new && mv /root/{name}.new /root/{name}.kept")


def kept(machine):
    """The content of each file that `keep` has completed, by job."""
    lines = machine.run("cd /root && grep -H '' *.kept || true").splitlines()
    return dict(line.split(".kept:", 1) for line in lines)


def test_run_is_lost_if_the_engine_connection_closes_before_the_command_ends(machines):
    """The connection closes because dockerd restarts with `live-restore`, or because a proxy finds it idle. Either way,
    the result is recorded as unknown."""
    machine = machine_with(machines, "docker")
    machine.run("cat >/etc/docker/daemon.json", json.dumps(json.loads(engines.DAEMON) | {"live-restore": True}))
    machine.run("systemctl restart docker && docker start db")
    add(machine, "restarted", "--container db --retries 1", "echo ran >>/tmp/runs; sleep 15")
    machine.run("meshcron run restarted")
    wait_for(lambda: sleeping(machine) == [15], "the command", 20)
    machine.run("sleep 1; systemctl restart docker")
    assert (result(machine, "restarted"), sleeping(machine)) == (UNKNOWN, [])
    assert machine.run("docker exec db cat /tmp/runs").split() == ["ran"]

    machine.run("cat >/root/proxy.py && systemd-run /usr/bin/python3 /root/proxy.py", PROXY)
    unit = "[Service]\nEnvironment=DOCKER_HOST=tcp://127.0.0.1:2375\n"
    machine.run("d=/etc/systemd/system/meshcron.service.d; mkdir -p $d; cat >$d/proxy.conf", unit)
    machine.run("systemctl daemon-reload && systemctl restart meshcron")
    add(machine, "idle", "--container db", "sleep 12; exit 3")
    add(machine, "piped", f"--container db {keep('piped')}", "echo half; sleep 1001")
    add(machine, "busy", f"--container db {keep('busy')}", "for i in 1 2 3 4 5 6; do sleep 1; echo $i; done")
    machine.run("meshcron run idle && meshcron run piped && meshcron run busy")
    assert [result(machine, name) for name in ("idle", "piped", "busy")] == [UNKNOWN, UNKNOWN, ("success", "")]
    assert (sleeping(machine), kept(machine)) == ([], {"busy": "6"})


@pytest.mark.parametrize("engine", engines.ENGINES)
def test_status_and_reason_name_what_ended_a_container_run(machines, engine):
    machine = machine_with(machines, engine)
    stubborn = "trap '' TERM PIPE; echo half; sleep 1001"
    jobs = {
        "quiet": ("", "exec >/dev/null 2>&1; sleep 3; exit 3"),
        "signal": ("", "sleep 1; kill -9 $$"),
        "group": (f"--user 1000:77 {keep('group')}", "id -u; id -g"),
        "stranger": ("--user stranger --only-if true --otherwise skip --start-deadline 8s", "true"),
        "first": ("--pipe-to 'read -r _; exit 5'", stubborn),
        "slow": (f"--timeout 3s {keep('slow')}", stubborn),
        "quick": ("--timeout 1m --pipe-to 'wc -c >/root/quick.kept'", "head -c 150000 /dev/zero"),
        "stuck": ("--timeout 3s --pipe-to 'cat; sleep 1002'", "echo all"),
    }
    for name, (options, command) in jobs.items():
        add(machine, name, f"--container db {options}", command)
        machine.run(f"meshcron run {name}")
    found = {name: result(machine, name) for name in jobs}
    assert found.pop("stranger")[1].startswith("gave up waiting for only_if")
    timed_out = "timeout", "it exceeded its timeout of 3 s"
    assert found == {
        "quiet": ("failed", "exit code 3"),
        "signal": ("failed", "exit code 137"),
        "group": ("success", ""),
        "first": ("failed", "pipe_to failed on the host with exit code 5"),
        "slow": timed_out,
        "quick": ("success", ""),
        "stuck": timed_out,
    }
    files = {"group": "77", "quick": "150000"}
    assert (sleeping(machine), kept(machine)) == ([], files)

    add(machine, "outside", f"--container db {keep('outside')}", "trap 'exit 0' TERM; echo half; sleep 1004 & wait")
    machine.run("meshcron run outside")
    wait_for(lambda: sleeping(machine) == [1004], "the command", 20)
    machine.run("sleep 2; kill -TERM -$(pgrep -P $(systemctl show -P MainPID meshcron) -x sh)")
    assert (result(machine, "outside"), kept(machine)) == (("failed", "pipe_to was killed after a SIGTERM"), files)

    for verb in ("restart", "stop"):
        add(machine, verb, f"--container db {keep(verb)}", "echo half; sleep 1003")
        machine.run(f"meshcron run {verb}")
        wait_for(lambda: sleeping(machine) == [1003], "the command", 20)
        machine.run(f"sleep 1; {engine} {verb} db")
        assert (result(machine, verb), kept(machine)) == (("failed", "container db was stopped"), files)


OPTIONS = {
    "run_as_user": ("--user app", "id -un", "app"),
    "cwd": ("--cwd /tmp", "pwd", "/tmp"),
    "env": ("--env A=inside", "echo $A", "inside"),
    "parameters": ("--parameter A", "echo $A", "given"),
    "secrets": ("--secret PASSWORD", "echo $PASSWORD", "hunter2"),
    "payload": ("--payload-file -", "cat", "input"),
    "shell": ("--no-shell", "echo $A", "$A"),
    "success_exit_codes": ("--success-code 3", "echo three; exit 3", "three"),
    "retries retry_delay retry_backoff retry_on": (
        "--retries 1 --retry-delay 1s --retry-backoff 2 --retry-on same",
        "echo $MESHCRON_ATTEMPT; [ $MESHCRON_ATTEMPT = 2 ]",
        "2",
    ),
    "only_if otherwise": ("--only-if 'echo check' --otherwise skip", "echo command", "command"),
    "timeout lock concurrency on_lost": ("--timeout 1m --lock db --concurrency replace --on-lost rerun", "echo a", "a"),
    "needs wake tags": ("--needs $(hostname) --wake --tag meshcron.host=$(hostname)", "echo b", "b"),
    "max_parallel keep_going pause_after": ("--max-parallel 1 --keep-going --pause-after 2", "echo c", "c"),
    "ephemeral disabled description": ("--ephemeral --enabled --description Notes", "echo d", "d"),
    "displayname owner owner_email notify metadata overdue_after": (
        "--display-name Dump --owner ops --owner-email ops@example.org --notify none --meta a=b --overdue-after 7d",
        "echo e",
        "e",
    ),
}
"""For each group of job fields: the options that set them, a command to run manually, and the output that `--pipe-to`
must receive."""

UNATTENDED = {
    "schedule timezone catch_up start_deadline jitter schedule_seed starts_at expires_at blackout": (
        "'*/5 * * * * *' --tz Europe/Berlin --catch-up all --start-deadline 1m --jitter 1s --schedule-seed x "
        "--starts-at 2020-01-01 --expires-at 2099-01-01 --blackout $(date -d '+6 hours' +%H:00-%H:01)"
    ),
    "parent_jobs when inherit_parameters": "--parent cwd --when always --parameter DAY --inherit-parameters",
    "weeks skip": "'@weekly' --weeks 2 --starts-at 2020-01-06 --skip holidays",
}

REFUSED = "umask nice reboots on_parent grace standalone fail_on_output warning_exit_codes"


def test_a_command_in_a_container_gets_the_logical_time_and_date(machines):
    machine = machine_with(machines, "docker")
    add(machine, "day", "--container db --tz America/New_York", "echo $MESHCRON_LOGICAL_TIME $MESHCRON_LOGICAL_DATE")
    output = machine.run("meshcron run day --as-of 2025-01-02T03:00Z --wait")
    assert "2025-01-01T22:00:00-05:00 2025-01-01" in output.splitlines()


@pytest.mark.parametrize("engine", engines.ENGINES)
def test_pipe_to_works_with_every_compatible_job_option(machines, engine):
    tried = " ".join([*OPTIONS, *UNATTENDED, REFUSED, "container pipe_to"]).split()
    assert sorted(tried) == sorted(field.key for field in FIELDS if field.option)
    machine = machine_with(machines, engine)
    machine.run("meshcron secret set PASSWORD", "hunter2")
    machine.run("echo 2099-01-01 | meshcron calendar set holidays -")
    expected = {}
    for fields, (options, command, output) in OPTIONS.items():
        name = fields.split()[0]
        add(machine, name, f"--container db {options} {keep(name)}", command, stdin="input\n")
        expected[name] = output
    for fields, options in UNATTENDED.items():
        name = fields.split()[0]
        machine.run(f"meshcron add {name} {options} --container db {keep(name)} -- echo {name}")
        expected[name] = name
    for name in expected.keys() - {"schedule", "parent_jobs"}:
        machine.run(f"meshcron run {name} --wait" + (" --env A=given" if name == "parameters" else ""))
    wait_for(lambda: len(kept(machine)) == len(expected), "the scheduled run and the child", 30)
    assert kept(machine) == expected
