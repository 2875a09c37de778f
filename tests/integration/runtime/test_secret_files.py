"""Where the secret files and the script of a job are kept, and that they are deleted when the job ends."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import pytest

from meshcron.core.events import ProcessEnded, ProcessLost

AGENT = """
import asyncio, os, sys, time
from pathlib import Path
from meshcron.core.events import ProcessStarted
from meshcron.domain.model import Launch, Limits, SealedSecret
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.processes import Processes
from meshcron.vault import Vault

SCRIPT = '''#!/bin/sh
until [ -e /mnt/go ]; do sleep 0.02; done
[ -z "$TOKEN" ] || [ "$(cat "$TOKEN") ${TOKEN%/*}" = "value ${0%/*}" ] || exit 1
echo "$USER ${0%/*}"
exit 3
'''

async def main(execution_id, agent_uid, user):
    os.setuid(int(agent_uid))
    vault, events = Vault(b"k" * 32), asyncio.Queue()
    key = vault.new_data_key()
    secret = SealedSecret("TOKEN", "file", vault.seal("TOKEN", "value", *key), *key)
    secrets = (secret,) if agent_uid == "0" else ()  # masking needs this Python, which may be in root's home

    def agent():
        processes = Processes(Path("/mnt/data/executions"), events.put_nowait, policy=RunAsPolicy((user,)),
                              wall_clock_us=lambda: time.time_ns() // 1000, vault=Vault(b"k" * 32))
        processes.start()
        return processes

    def left(pattern):
        return [path for root in ("/run/*", "/dev/shm") for path in Path("/").glob(f"{root[1:]}/{pattern}")]

    first = agent()
    first.launch(Launch(execution_id=execution_id, command=SCRIPT, shell=True, env={}, cwd="/", run_as_user=user,
                        payload="", nice=0, limits=Limits(), secrets=secrets))
    started = await events.get()
    assert isinstance(started, ProcessStarted), started
    first.close()
    assert len(left(f"meshcron-{execution_id}/*")) == 1 + len(secrets)
    Path("/mnt/go").touch()
    try:
        while True:
            os.wait()
    except ChildProcessError:
        pass
    assert left(f"meshcron-{execution_id}/*") == []
    agent().adopt(execution_id, started.pid, started.process_start)
    ending = (await events.get()).ending
    assert left(f"meshcron-{execution_id}") == []
    print(ending.exit_code, ending.output_tail, end="")

asyncio.run(main(*sys.argv[1:]))
"""
"""Starts a job and stops. The job ends while no agent runs. Then a second agent prints its result."""

MEMORY = "mount -t tmpfs -o noexec,nosuid,mode=755 none /run"
ON_DISK = 'mount --bind "$0" /run'
RUN, SHM = "/run/meshcron-jobs", "/dev/shm"
NOBODY = 65534


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="a mount namespace needs root")
@pytest.mark.parametrize(
    ("mounts", "agent_uid", "user", "root"),
    [
        pytest.param(MEMORY, 0, "nobody", RUN, id="another user, noexec"),
        pytest.param(MEMORY, 0, "root", RUN, id="root"),
        pytest.param(MEMORY, NOBODY, "nobody", SHM, id="the agent is not root"),
        pytest.param(f"{MEMORY}; install -d -o nobody {RUN}", NOBODY, "nobody", RUN, id="the agent has a directory"),
        pytest.param(f"{MEMORY}; install -d -o nobody {RUN}", 0, "nobody", SHM, id="another agent has it"),
        pytest.param(f"{MEMORY}; mount -o remount,ro /run", 0, "nobody", SHM, id="read-only"),
        pytest.param(ON_DISK, 0, "nobody", SHM, id="on a disk"),
    ],
)
def test_the_secret_files_of_a_job_are_kept_in_memory_and_deleted_when_the_job_ends(mounts, agent_uid, user, root):
    """A job's secrets are written to files on an in-memory file system. The files are deleted when the job ends, even
    if the agent has died."""
    execution_id = uuid4().hex
    setup = f'umask 077; mount -t tmpfs none /mnt; mount -t tmpfs none /dev/shm; {mounts}; exec "$@"'
    agent = [sys.executable, "-c", AGENT, execution_id, str(agent_uid), user]
    # Each case has its own mount namespace. /var/tmp serves as a disk: it must survive a reboot, so it is never in
    # memory.
    with TemporaryDirectory(dir="/var/tmp") as disk:
        command = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", setup, disk, *agent]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    directory = f"{root}/meshcron-{execution_id}"
    assert done.stdout == f"3 {user} {directory}\n", done.stderr


def test_a_stopped_job_keeps_its_files_until_its_last_process_ends(play, tmp_path):
    """A job is stopped with SIGTERM, and its shell exits at once. A child process that is still shutting down can read
    the job's script file, which is deleted only afterwards."""
    program = f"trap 'sleep 0.1; head -n 1 $0; exit' TERM; touch {tmp_path}/ready; while :; do sleep 0.02; done"

    async def scenario(stage):
        execution_id = stage.launch(f'#!/bin/sh\necho "$0"\n({program}) 2>/dev/null\ntrue', uuid4().hex)
        await stage.until((tmp_path / "ready").exists)
        stage.processes.signal(execution_id, force=False)
        script, read = (await stage.ended(execution_id)).output_tail.splitlines()
        assert (read, Path(script).parent.exists()) == ("#!/bin/sh", False)

    play(scenario)


@pytest.mark.parametrize("has_directory", [True, False])
def test_secret_files_in_the_other_location_are_deleted(play, monkeypatch, tmp_path, has_directory):
    """Before its restart, the agent kept the secret files of a job in `/dev/shm`. It deletes them there when it
    finds that the job has ended."""
    monkeypatch.setattr("meshcron.runtime.processes.launch.files_root", lambda: str(tmp_path))
    execution_id = uuid4().hex
    old = Path(SHM, f"meshcron-{execution_id}")

    old.mkdir()
    (old / "TOKEN").touch()

    async def scenario(stage):
        if has_directory:
            (stage.directory / "open" / execution_id).mkdir()
            (stage.directory / "open" / execution_id / "status").write_text(f"0 {execution_id}\n")
        stage.processes.adopt(execution_id, 0, 0)
        await stage.event(ProcessEnded if has_directory else ProcessLost, execution_id)

    play(scenario)
    assert not old.exists()
