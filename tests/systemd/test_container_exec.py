"""Jobs with `--container` under Debian's Podman and dockerd: their input and environment, and how they are stopped."""

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import engines
from tests.systemd.clusters import INSTALL
from tests.systemd.container_jobs import add, result, sleeping

pytestmark = [pytest.mark.systemd, pytest.mark.named, pytest.mark.parametrize("engine", engines.ENGINES)]

STUBBORN = "env -i /bin/env --ignore-signal=TERM /bin/sleep"
"""A command with an empty environment that ignores TERM. Each test appends a duration that identifies the process."""

STRAYS = """
trap '' TERM
(sleep 1003 &)
(setsid sleep 1004 &)
setsid env -i sleep 1005 &
trap - TERM
sleep 1006
"""
"""A script whose shell dies of TERM and leaves three processes: an orphan in its session, an orphan in another session
that has the job's environment, and a child with neither."""


@pytest.fixture
def machine(machines, engine):
    made = engines.add_machine(machines, engine)
    engines.start_container(made, engine, "shop-db-1", labels={"com.docker.compose.service": "db"})
    engines.start_container(made, engine, "bare", engines.NO_SHELL)
    made.run(INSTALL)
    return made


def test_timeout_kills_all_processes_of_a_container_job_and_no_others(machine, engine):
    """The agent restarts before the timeouts expire. Unrelated processes with the same arguments, started before and
    after the job, survive."""
    add(machine, "bare", "--container bare --no-shell --timeout 20s", f"{STUBBORN} 1001")
    add(machine, "strays", "--container db --timeout 20s", STRAYS)
    add(machine, "other", "--container db", "sleep 1002")
    machine.run(f"{engine} exec -d bare {STUBBORN} 1001")
    machine.run("meshcron run bare && meshcron run strays && meshcron run other")
    machine.run(f"{engine} exec -d bare {STUBBORN} 1001")
    everything = [1001, 1001, 1001, 1002, 1003, 1004, 1005, 1006]
    wait_for(lambda: sleeping(machine) == everything, "the commands", 15)
    others = machine.run("pgrep -f '^sleep 86400'")

    machine.run("systemctl restart meshcron")

    assert sleeping(machine) == everything
    timed_out = ("timeout", "it exceeded its timeout of 20 s")
    assert result(machine, "bare") == result(machine, "strays") == timed_out
    assert sleeping(machine) == [1001, 1001, 1002]
    machine.run("meshcron kill other")
    assert result(machine, "other") == ("killed", "")
    assert sleeping(machine) == [1001, 1001]
    assert machine.run("pgrep -f '^sleep 86400'") == others
    assert len(machine.json(f"{engine} inspect bare")[0]["ExecIDs"]) == 2


def test_a_timeout_kills_a_container_job_while_the_service_is_stopped(machine):
    add(machine, "bare", "--container bare --no-shell --timeout 20s", f"{STUBBORN} 1001")
    add(machine, "strays", "--container db --timeout 20s", STRAYS)
    add(machine, "other", "--container db", "sleep 1002")
    machine.run("meshcron run bare && meshcron run strays && meshcron run other")
    wait_for(lambda: sleeping(machine) == [1001, 1002, 1003, 1004, 1005, 1006], "the commands", 15)

    machine.run("systemctl stop meshcron")
    wait_for(lambda: sleeping(machine) == [1002], "the timeouts", 60)
    machine.run("systemctl start meshcron")

    assert result(machine, "bare") == result(machine, "strays") == ("timeout", "it exceeded its timeout of 20 s")
    assert sleeping(machine) == [1002]


def test_a_slow_command_in_the_pipe_to_field_receives_the_complete_output(machine):
    """A container job pipes its output to a second command, which starts reading only after 8 s. That command must
    still get every byte."""
    # With some sizes, the job's command exits while all buffers are full. dockerd then drops the rest of the output,
    # unless meshcron prevents that.
    sizes = range(1_400_000, 3_000_000, 150_000)
    for size in sizes:
        add(machine, f"dump{size}", "--container db --pipe-to 'sleep 8; wc -c'", f"head -c {size} /dev/zero; sleep 0.5")
        machine.run(f"meshcron run dump{size}")
    for size in sizes:
        assert result(machine, f"dump{size}") == ("success", "")
        assert machine.run(f"meshcron output dump{size}") == f"{size}\n"


def test_a_container_run_ends_only_when_its_command_in_the_container_has_ended(machine, engine):
    """The helper process that connects a run to Docker or Podman crashes, but the command in the container continues.
    The run stays `running`, and can still be killed."""
    add(machine, "crash", "--container bare --no-shell", f"{STUBBORN} 1001")
    add(machine, "polite", "--container db", "trap 'sleep 1; echo bye; exit 3' TERM; sleep 1002 & wait")
    machine.run("meshcron run crash")
    wait_for(lambda: machine.attempt("grep -r '\"pid\"' /var/lib/meshcron --include container").returncode == 0, "", 15)
    [trampoline] = machine.run("pgrep -P $(systemctl show -P MainPID meshcron) -x sh").split()
    machine.run(f"kill -9 $(pgrep -s {trampoline}); meshcron run polite")
    wait_for(lambda: sleeping(machine) == [1001, 1002], "the commands", 15)
    assert machine.json("meshcron history crash --json")[0]["status"] == "running"

    # A second job prints a line after TERM, and that line is recorded.
    machine.run("meshcron kill polite")
    assert result(machine, "polite") == ("killed", "")
    assert machine.run("meshcron output polite") == "bye\n"

    # The kill works even if the agent restarts between TERM and KILL.
    machine.run("meshcron kill crash && systemctl restart meshcron")
    assert result(machine, "crash")[0] != "success"
    assert sleeping(machine) == []


def test_stdin_user_cwd_and_variables_apply_only_inside_the_container(machine, engine):
    machine.run("meshcron secret set PASSWORD", "hunter2 #'x")
    options = (
        "--container db --user app --cwd /tmp --payload-file - --secret PASSWORD --only-if 'test -d /home/app' "
        "--env LD_PRELOAD=/only/inside.so --env DOCKER_HOST=unix:///only/inside --env CONTAINER_HOST=unix:///only/inside"
    )
    command = 'id -un; pwd; cat; echo "$LD_PRELOAD $DOCKER_HOST $PASSWORD ${#PASSWORD}"; sleep 8; exit 7'
    add(machine, "dump", options, command, stdin="input\n")
    machine.run("meshcron run dump")
    wait_for(lambda: sleeping(machine) == [8], "the command", 20)

    files = machine.run("grep -lsa -e 'only/insid[e]' -e 'hunte[r]2' /proc/[0-9]*/{environ,cmdline} || true").split()
    namespaces = {machine.run(f"readlink /proc/{file.split('/')[2]}/ns/mnt") for file in files}
    assert namespaces == {machine.run(f"{engine} exec shop-db-1 readlink /proc/1/ns/mnt")}
    assert result(machine, "dump") == ("failed", "exit code 7")
    expected = "app /tmp input /only/inside.so unix:///only/inside *** 11"
    assert machine.run("meshcron output dump").split() == expected.split()

    machine.run("meshcron add tick '@every 3s' --container db -- 'echo $MESHCRON_JOB$MESHCRON_WAIT'")
    wait_for(lambda: machine.attempt("sleep 1; meshcron output tick").stdout == "tick\n", "a scheduled run", 30)
    add(machine, "shell", "--container bare", "sleep 1")
    assert (
        "the container has no /bin/sh; use --no-shell"
        in machine.attempt("meshcron run shell --wait; meshcron output shell").stdout
    )


def test_agent_in_its_own_pid_namespace_reports_that_it_cannot_stop_jobs(machine, engine):
    """The agent cannot see the container's processes, as if it ran in a container itself. Jobs with a timeout, a lock
    or `--concurrency replace` fail, and `kill` warns that the command may still be running."""
    command = "unshare --pid --fork --kill-child --mount-proc /opt/meshcron/bin/meshcron up"
    remote = "Environment=CONTAINER_HOST=unix:///run/podman/podman.sock"
    unit = f"[Service]\nExecStart=\nExecStart={command}\nNotifyAccess=all\nKillMode=control-group\n{remote}\n"
    machine.run(
        "mkdir -p /etc/systemd/system/meshcron.service.d; cat >/etc/systemd/system/meshcron.service.d/a.conf", unit
    )
    machine.run("systemctl daemon-reload && systemctl restart meshcron")
    why = "the agent is itself in a container, or the engine is on another machine"

    for name, option in (("timeout", "--timeout 1m"), ("lock", "--lock db"), ("replace", "--concurrency replace")):
        add(machine, name, f"--container db {option}", "sleep 1001")
        machine.run(f"meshcron run {name}")
        status, reason = result(machine, name)
        assert status == "failed"
        assert f"need an agent that can stop processes in shop-db-1, but {why}" in reason
    add(machine, "plain", "--container db", "sleep 1002")
    machine.run("meshcron run plain")
    wait_for(lambda: sleeping(machine) == [1002], "the command", 15)

    killed = machine.attempt("meshcron kill plain")

    left = f"the command may still be running in the container shop-db-1: {why}"
    assert (killed.returncode, left in killed.stderr) == (1, True)
    assert result(machine, "plain") == ("killed", left)
