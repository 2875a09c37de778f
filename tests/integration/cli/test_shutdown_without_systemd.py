"""`meshcron service stop` as OpenRC calls it, with a real agent in place of the installed service."""

import signal
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from meshcron.cli.machine import service
from meshcron.cli.root import root
from meshcron.runtime import machine_shutdown
from meshcron.runtime.processes.host.table import process_stat, signal_process
from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.runtime.job_processes import alive


@pytest.fixture
def agent(tmp_path, monkeypatch):
    real = RealAgent(tmp_path / "data")
    real.start()
    monkeypatch.setattr(service, "require_root", lambda _: None)
    monkeypatch.setattr(service, "installed", lambda: True)
    monkeypatch.setattr(service, "main_pid", lambda: real.process.pid if real.running else 0)
    monkeypatch.setattr(service, "settings", lambda: SimpleNamespace(data_dir=real.directory))
    monkeypatch.setattr(service, "stop", real.stop)
    yield real
    (tmp_path / "unmounted").touch()
    real.stop()


def stop_service(**variables):
    result = CliRunner().invoke(root, ["service", "stop"], env=variables)
    assert (result.exit_code, result.output) == (0, "The service is stopped.\n")


def start_job(agent, directory, name, before="", prefix=""):
    """Start a job that would work on after the unmount. Returns the pid of the process that does the work."""
    file = directory / f"{name}.pid"
    script = directory / f"{name}.sh"
    script.write_text(f"{before}\necho $$ >{file}\n{until_there(directory / 'unmounted')}\n")
    agent.add(name, f"{prefix} sh {script}; touch {directory}/emptied", shell=True)
    agent.call("POST", f"/v1/jobs/{name}/run")
    return int(wait_for(lambda: file.exists() and file.read_text(), "the job's start"))


@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_shutdown_ends_the_jobs_and_waits_for_their_cleanup(agent, tmp_path, has_crashed):
    cleanup = f"trap 'sleep 0.3; touch {tmp_path}/cleaned; exit 1' TERM"
    pids = [
        start_job(agent, tmp_path, "mirror"),
        start_job(agent, tmp_path, "cleans", before=cleanup),
        start_job(agent, tmp_path, "detached", prefix="setsid -w"),
        start_job(agent, tmp_path, "suspended"),
    ]
    signal_process(process_stat(pids[-1]), signal.SIGSTOP)
    if has_crashed:
        agent.kill()

    stop_service(RC_GOINGDOWN="YES")

    assert (agent.running, [*filter(alive, pids)]) == (False, [])
    assert ((tmp_path / "cleaned").exists(), (tmp_path / "emptied").exists()) == (True, False)
    agent.start()
    wait_for(lambda: [execution["status"] for execution in agent.executions("mirror")] == ["failed"], "the result")


def test_a_shutdown_kills_a_job_that_ignores_sigterm(agent, tmp_path, monkeypatch):
    monkeypatch.setattr(machine_shutdown, "CLEANUP_SECONDS", 0.3)
    pid = start_job(agent, tmp_path, "deaf", before="trap '' TERM")
    stop_service(RC_GOINGDOWN="YES")
    wait_for(lambda: not alive(pid), "the end of the job")
    assert not (tmp_path / "emptied").exists()


def test_a_stop_of_only_the_service_leaves_the_jobs_running(agent, tmp_path):
    pid = start_job(agent, tmp_path, "mirror")
    stop_service()
    assert (agent.running, alive(pid)) == (False, True)
