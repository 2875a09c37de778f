"""Jobs in a container whose processes the agent can see and stop, with a stand-in for Docker.

The container is a process with its own user and mount namespaces, like a rootless one. As with the real engine, a
command runs in a session of its own there, and outlives its client.
"""

import os
import shlex
import signal
import subprocess

import pytest

from meshcron.core.events import ProcessEnded, ProcessLost
from meshcron.domain.container_signals import how_to_stop
from meshcron.runtime.containers import engine
from meshcron.runtime.processes import detached
from meshcron.runtime.processes.container import inside
from meshcron.runtime.processes.container.program import why_unreachable
from tests.fake_engine import fake_engine
from tests.integration.runtime.job_processes import alive, written

UNKNOWN = "the connection to the container engine ended before the command in db, so its result is unknown"
KEEP = "cat >{0}/new && mv {0}/new {0}/kept"

API = r"""
while read -r _ path _; do
    while read -r header && [ ${#header} -gt 1 ]; do :; done
    case $path in /containers/*) body='{"ExecIDs": ["1"]}' ;; *) body=$(cat instance || echo {}) ;; esac
    printf 'HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s' ${#body} "$body"
done
"""

START = r"""
keys=$(printf %s "${3#*=}" | tr -d , | base64)
shift 4
nsenter --target "$(cat first)" --user --mount --preserve-credentials --wd=. setsid "$@" &
command=$!
until [ "$(cut -d' ' -f6 /proc/$command/stat)" = $command ]; do sleep 0.01; done
printf '{"DetachKeys": "%s", "Pid": %d}' "$keys" $command >instance.new && mv instance.new instance
"""
"""The beginning of `docker exec`. It starts the command, whose PID is then in $command."""

UNTIL_SEEN = "until grep -q '\"pid\"' executions/open/a/container; do sleep 0.01; done\n"
"""Waits until meshcron has recorded the command's process."""


@pytest.fixture
def client(tmp_path, monkeypatch):
    """Start the container `db`. Returns a function that sets what `docker exec` does once the command runs."""
    if subprocess.run(["unshare", "--map-root-user", "true"], check=False, capture_output=True).returncode:
        pytest.skip("this user cannot create user namespaces")
    (tmp_path / "mount").mkdir()
    script = f"mount -t tmpfs {b'db'.hex()} {tmp_path}/mount && echo && exec cat"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["unshare", "--map-root-user", "--mount", "sh", "-c", script], **pipes) as container:
        assert container.stdout.readline() == b"\n"
        (tmp_path / "first").write_text(str(container.pid))
        fake_engine(tmp_path / "docker", {"db": {}}, details={"db": {"state": {"Pid": container.pid}}})
        prefix = f"PATH={shlex.quote(os.environ['PATH'])}; cd {tmp_path}\n"
        (tmp_path / "docker.api").write_text(prefix + API)
        monkeypatch.setenv("PATH", str(tmp_path))
        yield lambda rest, start=START + UNTIL_SEEN: (tmp_path / "docker.exec").write_text(prefix + start + rest)


async def command_of(stage):
    """Wait until meshcron has found the command's process, and return its PID."""
    await stage.until(lambda: inside.read(f"{stage.directory}/open/a").command)
    return inside.read(f"{stage.directory}/open/a").command.pid


def test_a_run_is_lost_if_the_client_exits_with_0_before_the_command(play, client, tmp_path):
    """That happens when dockerd restarts with `live-restore`. The command is not stopped, and the run lasts as long."""
    client("exit 0")

    async def scenario(stage):
        started = await stage.started("until [ -e end ]; do sleep 0.01; done; : >ended; exit 3", container="db")
        await stage.until(lambda: not alive(started.pid))
        (tmp_path / "end").touch()
        await stage.until(lambda: not stage.still_open())
        assert (stage.events[1:], (tmp_path / "ended").exists()) == ([ProcessLost("a", UNKNOWN)], True)

    play(scenario)


def test_a_piped_command_is_stopped_and_its_output_dropped_if_the_client_exits_first(play, client, tmp_path):
    client("exit 0")

    async def scenario(stage):
        await stage.started("echo half; exec sleep 600", container="db", pipe_to=KEEP.format(tmp_path))
        command = await command_of(stage)
        await stage.until(lambda: not stage.still_open())
        assert stage.events[1:] == [ProcessLost("a", UNKNOWN)]
        assert (alive(command), (tmp_path / "kept").exists()) == (False, False)

    play(scenario)


def test_the_end_of_the_output_is_read_at_once_when_the_command_has_exited(play, client, tmp_path):
    """dockerd drops output that is still unread then. Here `pipe_to` reads only after the client has written 3 MB."""
    client(": >end; wait $command; head -c 3000000 /dev/zero; : >written")
    pipe_to = f"until [ -e {tmp_path}/written ]; do sleep 0.05; done; wc -c"

    async def scenario(stage):
        ending = await stage.run("until [ -e end ]; do sleep 0.01; done", container="db", pipe_to=pipe_to)
        assert (ending.exit_code, ending.output_tail) == (0, "3000000\n")

    play(scenario)


def test_a_piped_run_fails_if_its_command_handles_a_term_from_another_program(play, client, tmp_path):
    client("wait $command")
    script = "trap 'exit 0' TERM; echo half; echo $$ >ready; sleep 600 & wait"

    async def scenario(stage):
        started = await stage.started(script, container="db", pipe_to=KEEP.format(tmp_path))
        await written(stage, tmp_path / "ready")
        os.killpg(started.pid, signal.SIGTERM)
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.why) == (1, "pipe_to was killed after a SIGTERM")
        assert not (tmp_path / "kept").exists()

    play(scenario)


def test_a_piped_command_is_stopped_and_fails_if_pipe_to_exits_early(play, client):
    client("wait $command")
    script = f"trap 'exit 0' TERM; {UNTIL_SEEN} while :; do echo more; done"

    async def scenario(stage):
        ended = await stage.event(ProcessEnded, stage.launch(script, container="db", pipe_to="head -1"))
        assert (ended.ending.exit_code, ended.why) == (1, "pipe_to exited on the host before the end of its input")

    play(scenario)


def test_a_job_that_must_be_stoppable_runs_in_a_rootless_container_and_is_stopped(play, client, tmp_path):
    """The test's user need not be root. TERM also reaches an orphan of the command."""
    client("wait $command")
    script = "(sleep 600 & echo $! >>pids); echo $$ >>pids; exec sleep 600"

    async def scenario(stage):
        stage.launch(script, container="db", must_stop=True)
        pids = await written(stage, tmp_path / "pids", 2)
        stage.processes.signal("a", force=False)
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.unstopped, [alive(pid) for pid in pids]) == (143, "", [False, False])

    play(scenario)


def test_the_advice_names_apparmor_if_the_container_is_visible_but_signals_are_denied(client, monkeypatch):
    def deny(*_):
        raise PermissionError

    [container] = engine.running().containers
    assert why_unreachable(container) == ""
    with monkeypatch.context() as denied:
        denied.setattr(os, "kill", deny)
        assert "apparmor=unconfined" in how_to_stop(why_unreachable(container))


CANNOT_START = "the engine cannot start the command in db (see the output)"


@pytest.mark.parametrize(
    ("output", "pipe_to", "shown", "why"),
    [
        (r"unable to find user\r\n", KEEP, "unable to find user\n", CANNOT_START),
        (r"unable to find user\r\n", "false", "unable to find user\n", CANNOT_START),
        (r"secret\n", KEEP, "", "exit code 126 in container db; pipe_to was killed"),
        (r"secret\r\nsecret\r\n", KEEP, "", "exit code 126 in container db; pipe_to was killed"),
    ],
)
def test_the_error_of_docker_is_in_the_output_of_a_piped_run_but_data_is_not(
    play, client, tmp_path, output, pipe_to, shown, why
):
    client(f"printf '{output}'; exit 126", start="")

    async def scenario(stage):
        ended = await stage.event(ProcessEnded, stage.launch("true", container="db", pipe_to=pipe_to.format(tmp_path)))
        assert (ended.ending.exit_code, ended.ending.output_tail, ended.why) == (126, shown, why)
        assert not (tmp_path / "kept").exists()

    play(scenario)


@pytest.mark.parametrize("is_adopted", [False, True])
def test_the_client_gets_no_sigterm_at_a_stop_and_relays_the_result(play, client, tmp_path, monkeypatch, is_adopted):
    """The client is in a process group of its own. In a job on the host, such a descendant would get SIGTERM."""
    monkeypatch.setattr(detached, "FORWARD_US", 0)
    client("wait $command; code=$?; echo relayed; exit $code")
    # In a container, the processes get the signal one by one. The shell must not end if `sleep` gets it first.
    script = "trap 'sleep 0.5; exit 4' TERM; echo $$ >ready; while :; do sleep 0.2 & wait; done"

    async def scenario(stage):
        started = await stage.started(script, container="db")
        await written(stage, tmp_path / "ready")
        await command_of(stage)
        if is_adopted:
            stage.restart(started)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.output_tail) == (4, "relayed\n")

    play(scenario)
