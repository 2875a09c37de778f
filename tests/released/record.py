"""Writes the samples of this checkout's version to a directory. It needs root, and takes about three minutes:

unshare --net .venv/bin/python -m tests.released.record DIRECTORY
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

from meshcron import systemd
from meshcron.cli.machine.boot import control, supervisor
from meshcron.core.catalog.state.state import State
from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.model import Instant
from meshcron.files import CA_FILE
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime import crashes, volume
from meshcron.runtime.credentials import new_key, write_private
from meshcron.runtime.processes import detached
from meshcron.runtime.processes.container.inside import Inside
from meshcron.runtime.processes.host import boot
from meshcron.runtime.processes.host.table import ProcessStat
from meshcron.runtime.processes.sender import submit
from meshcron.runtime.recovery import choice, marker, newer_jobs, quarantine
from meshcron.runtime.reminders import watch
from meshcron.runtime.reminders.schedule import ReminderSchedule
from meshcron.store.files import directory
from meshcron.version import RELEASE
from tests.fake_engine import compose_labels, fake_engine, health
from tests.integration.agent.real_agent import ROOT, RealAgent, meshcron, wait_for
from tests.released.releases import LAST_RELEASE
from tests.released.sample import (
    BOOT_ID,
    CRONTAB,
    DETACHED,
    FLAGS,
    LOW_DISK,
    MONDAY,
    SECRET,
    SLEPT_SECONDS,
    SUBMISSION,
    SUSPECT,
    THURSDAY,
    TUESDAY,
    USER,
    VOLUME,
    WEDNESDAY,
    effects,
    load,
    on_pool,
    served_certificate,
    write_logs,
)
from tests.released.scenes import SCENES
from tests.released.scenes_takeovers import local_rows
from tests.released.upgraded import claim
from tests.released.versions import write_schema
from tests.simulation.combinations import log_at_protocol, whole_log
from tests.simulation.health_seeds import run_health_seed
from tests.unit.api.api_client import Client
from tests.unit.web.conftest import Browser

SEEDS = (0, 1, 3, 4, 5, 6, 8, 10, 12)
"""Together, these simulated days set each field of a waiting run, and have each kind of report."""

HEALTH_SEED = 2
"""In this simulated home, jobs become overdue in each way, and machines fall asleep during runs and wake up."""

PASSPHRASE = "the passphrase of a sample"

RESPONSES = ("export", "audit", "calendars", "changes", "notify", "pause", "secrets", "tokens")

ON_ONE: dict[str, Any] = {"tags": {"meshcron.host": "one"}}
ON_THREE: dict[str, Any] = {"tags": {"meshcron.host": "three"}, "command": "sleep 600", "timeout": "1h"}
ON_TWO: dict[str, Any] = {"tags": {"meshcron.host": "two"}, "standalone": True}
PRINTS_SECRET: dict[str, Any] = {
    "command": 'printf %s "$PASSWORD" | sha256sum',
    "secrets": {"PASSWORD": "variable"},
}
PRINTS_TIME: dict[str, Any] = {
    "command": 'echo "$MESHCRON_SCHEDULED_AT" $TARGET; sleep "${NAP:-0}"; exit "${CODE:-0}"',
    "parameters": ["TARGET"],
}
WARNS: dict[str, Any] = {"warning_exit_codes": [24]}
LARGE_PROCESS = "dd if=/dev/zero of=/dev/null bs=256M count=1 status=none"
"""An agent records a peak memory only if it exceeds its own."""

JOBS: dict[str, dict[str, Any]] = {
    "secret": ON_ONE | PRINTS_SECRET,
    "local": ON_TWO
    | PRINTS_SECRET
    | WARNS
    | {
        "command": PRINTS_SECRET["command"] + "; exit 24",
        "schedule": "* * * * * *",
        "skip": ["holidays"],
        "start_deadline": "3s",
    },
    "held": ON_TWO | {"schedule": "@yearly", "jitter": "1h"},
    "twice": ON_ONE | {"schedule": "0 6 1 1 *; 30 18 1 7 *", "timezone": "UTC"},
    "unneeded": ON_ONE | {"only_if": "false", "otherwise": "skip"},
    "dump": ON_ONE | {"container": "shop/db", "pipe_to": "gzip >/backup/db.gz", "start_deadline": "8760h"},
    "piped": ON_ONE | {"container": "shop/files", "pipe_to": "cat"},
    "broken": ON_ONE | {"command": "exit 3", "description": "Fails on purpose.\nGrüße!"},
    "retried": ON_ONE | {"command": "exit 4", "retries": 1, "retry_delay": "1h"},
    "child": ON_ONE | {"parent_jobs": ["secret", "twice"], "overdue_after": "never"},
    "nap": ON_THREE | {"start_deadline": "1h"},
    "sensor": ON_THREE | {"schedule": "@reboot", "command": 'sleep "${NAP:-0}"'},
    "partial": ON_ONE | WARNS | {"command": f"{LARGE_PROCESS}; exit 24", "notify": {"on": ["warning"]}},
    "after-unneeded": ON_ONE | {"parent_jobs": ["unneeded"]},
    "starting": ON_ONE | {"container": "shop/cache"},
    "renamed": ON_ONE | {"container": "store/files", "start_deadline": "8760h"},
    "daily": ON_ONE | PRINTS_TIME,
    "upload": PRINTS_TIME | {"parent_jobs": ["daily"], "on_parent": True, "inherit_parameters": True},
    "month-end": ON_ONE | {"schedule": "0 6 LW 12 *; 0 6 15W 6 *", "timezone": "Europe/Berlin"},
    "dated": ON_ONE | {"command": 'echo "$MESHCRON_LOGICAL_DATE"; exit 3', "timezone": "America/New_York"},
    "archive": ON_THREE | PRINTS_TIME | {"lock": "tape", "start_deadline": "1h"},
}

STATUSES = {
    "broken": "failed",
    "retried": "waiting",
    "stale": "overdue",
    "secret": "ok",
    "partial": "ok",
    "daily": "failed",
    "dated": "failed",
}
"""The status that the scenario gives some jobs."""


def record(target: Path, work: Path) -> None:
    sample = work / "sample"
    sample.mkdir()
    write_private(sample / "cluster.key", new_key().text + "\n")
    key, before = str(sample / "cluster.key"), {"sleeper": ("unshare", "--time", f"--boottime={SLEPT_SECONDS}")}
    agents = [
        RealAgent(sample / name, "--key-file", key, *flags, log=work / f"{name}.log", before=before.get(name, ()))
        for name, flags in FLAGS.items()
    ]
    worker = "--key-file", key, "--name", "four", "--voter", "never", "--join", "127.0.0.1:8946"
    outdated = RealAgent(work / "outdated", *worker)
    try:
        responses = _live(*agents, outdated, _release_build(work), target / f"backup-{RELEASE}.bin")
    finally:
        for agent in (*agents, outdated):
            if agent.running:
                agent.kill()
    for agent in agents:  # nothing may name this machine or its paths
        claim(agent.directory, "")
        (agent.directory / "agent.json").unlink()
        for file in (agent.directory / boot.BOOT_FILE, agent.directory / crashes.FILE):
            file.write_text(file.read_text().replace(boot.BOOT_ID.read_text().strip(), BOOT_ID))
    _write_small_files(sample)
    _write_neglected_files(sample / "neglected")
    _write_fault_files(sample / "faulty", State.load(load(shutil.copytree(sample / "data", work / "copy"))))
    _write_takeover_files(sample / "takeover")
    with tarfile.open(target / f"data-{RELEASE}.tar.xz", "w:xz") as archive:
        for file in sorted(sample.iterdir()):
            archive.add(file, file.name)
    (target / f"responses-{RELEASE}.json").write_text(json.dumps(responses, indent=1) + "\n")

    real = [entries.decode(row.body) for row in load(sample / "data").log]
    logs = {"agents": [*real, _renewal(real), *_clock_faults(real), _removal(real)]}
    with patch("meshcron.core.ledger.log.KEPT_ENTRIES", 100_000):
        logs |= {scene.__name__: scene() for scene in SCENES}
        logs |= {"home": whole_log(run_health_seed(HEALTH_SEED).leader())}
    logs |= {f"seed {one}": log_at_protocol(one, PROTOCOL) for one in SEEDS}
    write_logs(RELEASE, logs, target)
    write_schema(RELEASE, target)


def _release_build(work: Path) -> dict[str, str]:
    """The environment of an agent that has the plain version, and a fake Docker with two containers."""
    shutil.copytree(ROOT / "meshcron", work / "meshcron")
    (work / "meshcron" / "VERSION").write_text(RELEASE)
    containers = {f"shop-{service}-1": compose_labels("shop", service) for service in ("files", "cache")}
    fake_engine(work / "docker", containers, details={"shop-cache-1": health("starting")})
    (work / "docker.exec").write_text("echo files")
    return {"PYTHONPATH": str(work), "PYTHONSAFEPATH": "1", "PATH": f"{work}:/usr/bin:/bin"}


def _live(
    one: RealAgent, two: RealAgent, three: RealAgent, four: RealAgent, build: dict[str, str], backup: Path
) -> dict[str, Any]:
    """Runs the recorded scenario: `two` is offline for a while and returns, `three` falls asleep, and `four` goes back
    to the last release, if that has an older protocol. Then the voter is killed, and `two` continues alone. Returns the
    API responses."""

    def statuses(name: str) -> list[str]:
        return [execution["status"] for execution in one.executions(name)]

    one.start("--run-as", USER, **build)
    wait_for(lambda: one.client("GET", "/ready").status == 200, "the voter")
    two.start(**build)
    three.start(**build)
    wait_for(lambda: [member["statusText"] for member in one.call("GET", "/v1/members")] == ["alive"] * 3, "workers")
    _configure(one)
    for name, status in (("secret", "success"), ("unneeded", "skipped"), ("dump", "waiting"), ("piped", "success")):
        one.call("POST", f"/v1/jobs/{name}/run")
        wait_for(lambda name=name, status=status: statuses(name) == [status], name)
    _run_for_past_times(one)
    _edit_and_delete(one)
    finished = _finish_ephemeral_job(one)
    _wait_for_containers(one)
    _outlive_a_failure(one)
    user_token = _add_job_of_user(one)
    _import_crontab(one)
    _leave_a_daemon(one)
    wait_for(lambda: "success" in statuses("local"), "a standalone run")
    two.kill()
    wait_for(lambda: one.call("GET", "/v1/notify")[0]["waiting"], "the notification about the silent worker", 60)
    two.start(**build)
    two.call("POST", "/v1/local/pause", {"jobs": ["held"]})
    before = statuses("local").count("success")
    wait_for(lambda: statuses("local").count("success") > before + 2, "more standalone runs")
    _fall_asleep(one, three)
    if LAST_RELEASE.protocol < PROTOCOL:
        _go_back(one, four, build)
    _cause_problems(one)
    one.call("POST", "/v1/pause", {"tag": "meshcron.host=one", "drain": True})
    one.call("POST", "/v1/jobs/archive/run-as-of", {"time": TUESDAY, "env": {"TARGET": "nas"}, "agents": ["one"]})
    wait_for(lambda: statuses("archive") == ["success", "running", "waiting"], "a backfill that waits for the lock")

    cookie, sessions = _remember_device(one), _end_one_of_two_sessions(one)
    executions = {name: one.executions(name) for name in JOBS}  # first, so that the backup has them all
    write_private(backup.with_suffix(".passphrase"), PASSPHRASE + "\n")
    args = ("--data-dir", one.directory, "--passphrase-file", backup.with_suffix(".passphrase"))
    for file in (four.directory.with_name("earlier-backup.bin"), backup):
        done = meshcron("backup", file, *args, **build)
        assert done.returncode == 0, done
    responses = {name: one.call("GET", f"/v1/{name}") for name in RESPONSES}
    for receiver in responses["notify"]:
        del receiver["waiting"], receiver["last"]  # they change after a restart
    responses |= {
        "executions": executions,
        "health": _health(one),
        "cookie": cookie,
        "finished": finished,
        "certificate": served_certificate(),
        "ca": (one.directory / CA_FILE).read_text(),
        "sessions": sessions,
        "user_token": user_token,
    }
    one.kill()
    responses["unreported"] = _next_runs(two, 3)
    two.kill()
    return responses | {"restart_at": f"{datetime.now(UTC) + timedelta(seconds=2):%Y-%m-%dT%H:%M:%SZ}"}


def _run_for_past_times(one: RealAgent) -> None:
    """`daily` succeeds, has a successful and a failed backfill, and fails for a later time. `upload` is its child."""
    for count, (day, code) in enumerate(((WEDNESDAY, "0"), (MONDAY, "0"), (TUESDAY, "3"), (THURSDAY, "3")), 1):
        one.call("POST", "/v1/jobs/daily/run-as-of", {"time": day, "env": {"TARGET": "nas", "CODE": code}})
        wait_for(
            lambda count=count: (
                sum(run["status"] in {"success", "skipped"} for run in one.executions("upload")) == count
            ),
            f"the child's run for {day}",
        )


def _edit_and_delete(one: RealAgent) -> None:
    for name in ("edited", "removed"):
        one.add(name, "echo original", **ON_ONE)
    one.call("PATCH", "/v1/jobs/edited", {"command": "echo edited", "retries": 2})
    one.call("DELETE", "/v1/jobs/removed")


def _finish_ephemeral_job(one: RealAgent) -> dict[str, Any]:
    """An `@at` job is deleted by its success. Returns the job as it was posted."""
    schedule = f"@at {datetime.now(UTC) + timedelta(seconds=5):%Y-%m-%dT%H:%M:%SZ}"
    job = ON_ONE | {"name": "callback", "schedule": schedule, "command": "true", "ephemeral": True}
    one.call("POST", "/v1/jobs", job)
    wait_for(lambda: "callback" not in one.jobs(), "the deletion of the ephemeral job")
    return job


def _wait_for_containers(one: RealAgent) -> None:
    for name, words in (("starting", "not healthy yet"), ("renamed", "if its project was renamed")):
        one.call("POST", f"/v1/jobs/{name}/run")
        wait_for(lambda name=name, words=words: any(words in run["reason"] for run in one.executions(name)), name)


def _outlive_a_failure(one: RealAgent) -> None:
    """A job with the default `history` fails once, and then succeeds until its history is pruned."""
    one.add("pruned", 'exit "${CODE:-0}"', **ON_ONE)
    one.client("POST", "/v1/jobs/pruned/run?wait=20", {"env": {"CODE": "1"}})
    for _ in range(110):
        one.call("POST", "/v1/jobs/pruned/run?wait=20")
    wait_for(lambda: len(one.executions("pruned")) == 101, "the pruning")


def _add_job_of_user(one: RealAgent) -> str:
    """USER gets a token, and adds the job `owned` with it. Returns the token."""
    token: str = one.call("POST", "/v1/tokens", {"name": "personal", "user": USER})["token"]
    job = {"name": "owned", "schedule": "@manually", "command": "id -un", "cwd": "/"}
    response = Client(one.client.port, token)("POST", "/v1/jobs", job | ON_ONE)
    assert response.status == 201, response.json
    return token


def _import_crontab(one: RealAgent) -> None:
    """The job gets another name and schedule, so that only its mark identifies its line."""
    [line] = (line for line in one.call("POST", "/v1/import", CRONTAB)["lines"] if line.get("job"))
    one.call("POST", f"/v1/jobs/{line['job']['name']}/rename", {"new_name": "imported"})
    one.call("PATCH", "/v1/jobs/imported", {"schedule": "@yearly", "standalone": False})


def _leave_a_daemon(one: RealAgent) -> None:
    """A run leaves a process that holds its output open for as long as the agent lives."""
    assert one.process is not None
    one.add("daemon", f"echo started; tail --pid={one.process.pid} -f /dev/null &", **ON_ONE)
    one.call("POST", "/v1/jobs/daemon/run?wait=20")


def _go_back(one: RealAgent, four: RealAgent, build: dict[str, str]) -> None:
    """`four` joins, and returns with the last release, which the cluster refuses."""
    four.start(**build)
    wait_for(lambda: "four" in {member["Name"] for member in one.call("GET", "/v1/members")}, "the join")
    time.sleep(1)  # until it is on the disk
    four.kill()
    four.start(**LAST_RELEASE.unpack_sources(four.directory.with_name("outdated-release")))
    wait_for(lambda: any(member["refused"] for member in one.call("GET", "/v1/members")), "the refusal", 60)
    four.kill()


def _fall_asleep(one: RealAgent, three: RealAgent) -> None:
    """Kill `three` during four runs. The standalone job of one of them was deleted, so only its mark remains. Another
    is a backfill with a lock."""
    one.call("POST", "/v1/jobs/archive/run?wait=20")
    one.call("POST", "/v1/jobs/archive/run-as-of", {"time": MONDAY, "env": {"NAP": "600"}})
    one.add("deleted", schedule="* * * * * *", standalone=True, concurrency="forbid", **ON_THREE)
    one.call("POST", "/v1/jobs/nap/run")
    one.call("POST", "/v1/jobs/sensor/run", {"env": {"NAP": "600"}})
    try:
        for name in ("nap", "sensor", "deleted", "archive"):
            wait_for(lambda name=name: "running" in {run["status"] for run in one.executions(name)}, name)
        one.call("DELETE", "/v1/jobs/deleted")
        wait_for(lambda: not three.call("GET", "/v1/local/jobs"), "the deletion")
        time.sleep(1)  # until it is on the disk
    finally:
        three.kill()
        with tempfile.TemporaryDirectory() as copy:
            shutil.copytree(three.directory, copy, dirs_exist_ok=True)
            for row in load(Path(copy)).seen:
                if row.state == "running" and row.pid:
                    os.killpg(row.pid, signal.SIGKILL)
    wait_for(lambda: one.executions("nap")[0]["reason"] == "three is asleep", "the sleep", 60)


def _cause_problems(one: RealAgent) -> None:
    one.add("stale", overdue_after="1s", **ON_ONE)
    one.call("POST", "/v1/jobs/partial/run?wait=20", {"env": {"TARGET": "nas"}})
    one.call("POST", "/v1/jobs/dated/run-as-of", {"time": TUESDAY})
    for name in ("broken", "retried"):
        one.call("POST", f"/v1/jobs/{name}/run")
    wait_for(lambda: {name: found["status"] for name, found in _health(one).items()} == STATUSES, "statuses", 60)


def _health(one: RealAgent) -> dict[str, Any]:
    return {name: one.call("GET", f"/v1/jobs/{name}")["health"] for name in STATUSES}


def _next_runs(two: RealAgent, count: int) -> list[str]:
    """Wait for more runs of the job `local`, and return their scheduled times."""
    seen: set[str] = set()

    def look() -> bool:
        seen.update(job["last_run"]["scheduled_at"] for job in two.call("GET", "/v1/local/jobs") if job["last_run"])
        return len(seen) > count

    wait_for(look, "runs without the voter")
    return sorted(seen)[1:]


def _configure(one: RealAgent) -> None:
    one.call("PUT", "/v1/secrets/PASSWORD", {"value": SECRET})
    one.call("PUT", "/v1/calendars/holidays", {"text": "2020-12-25"})
    on = ["missed", "machine_down", "clock"]
    one.call("POST", "/v1/notify", {"name": "hook", "to": "http://127.0.0.1:9/", "on": on})
    one.call(
        "POST", "/v1/notify", {"name": "summary", "to": "http://127.0.0.1:9/", "on": ["warning"], "digest": "07:00"}
    )
    one.call("POST", "/v1/notify", {"name": "team", "to": "http://127.0.0.1:9/", "on": ["failure"]})
    for name, fields in JOBS.items():
        one.add(name, history={"days": 3650, "runs": 100}, **fields)


def _signed_in(one: RealAgent, **fields: str) -> Browser:
    """A browser that has signed in with the admin token."""
    browser, token = Browser(one.client.port), (one.directory / "admin.token").read_text().strip()
    assert browser.send("/ui/login", token=token, **fields).status == 303
    return browser


def _remember_device(one: RealAgent) -> str:
    """Returns the cookie."""
    return _signed_in(one, remember="on").cookie


def _end_one_of_two_sessions(one: RealAgent) -> dict[str, str]:
    """Returns the cookies that both had before the sign-out."""
    leaving = _signed_in(one)
    cookies = {"open": _signed_in(one).cookie, "ended": leaving.cookie}
    assert leaving.send("/ui/logout", "/ui/jobs").status == 303
    return cookies


def _renewal(log: list[Entry]) -> Entry:
    """An entry that continues the agents' log: the remembered device is used a day later."""
    [device] = (token for token in effects(log)[0].token_map.values() if token.parent)
    return entries.DeviceRenew(device.id, device.expires_wall_us + DAY_US)


def _clock_faults(log: list[Entry]) -> Iterator[Entry]:
    """Entries that continue the agents' log: a wrong clock, an offline holder, and a step back by an hour."""
    state = effects(log)[0]
    cluster_us, wall_us = state.clock.cluster_us, state.clock.wall_us
    yield entries.MachineStates(cluster_us, wall_us, clocks=(("two", "is 5m ahead"),))
    yield entries.MachineStates(cluster_us, wall_us, down=(("two", wall_us),), clocks=(("two", ""),))
    yield entries.ClockStep(cluster_us, wall_us - HOUR_US, wall_us - cluster_us, wall_us - cluster_us - HOUR_US)
    for cursor_us in (wall_us - HOUR_US, wall_us):  # back into a new epoch, then over the times that are decided
        jobs = state.jobs.values()
        yield entries.Reseat(tuple((job.uid, job.revision, job.epoch + 1, cursor_us, job.next_wall_us) for job in jobs))


def _removal(log: list[Entry]) -> Entry:
    """An entry that continues the agents' log: `two` is removed while it holds standalone jobs."""
    state = effects(log)[0]
    [number] = (number for number, member in state.members.items() if member.name == "two")
    return entries.MemberRemove(number, state.clock.cluster_us)


def _write_small_files(sample: Path) -> None:
    """Let the product write the files that need a container, a boot task, a volume, FUSE or a recovery."""
    execution = sample / "execution"
    execution.mkdir()
    command, child = ProcessStat(200, "S", 100, 200, 5000), ProcessStat(201, "S", 200, 200, 5001)
    inside = Inside("execution", "not started", True, "unstoppable", command, "mnt:[4026532000]", frozenset({child}))
    inside.write(str(execution))
    (sample / "recovering").mkdir()
    marker.begin_recovery(sample / "recovering", marker.Recovery("alone", generation=1, index=100_042))
    boot_file, state_file = (sample / "root" / file.relative_to("/") for file in (systemd.BOOT_FILE, control.STATE))
    with patch.object(systemd, "BOOT_FILE", boot_file):
        control.enable(["/bin/sh", "/opt/my programs/meshcron"])
    state_file.parent.mkdir(parents=True)
    with state_file.open("wb") as file, patch("os.getpid", return_value=100):
        supervisor._record(file.fileno(), 101)
    volumes, mounts = sample / "root" / volume.record_file().relative_to("/"), {"/": "ext4", str(VOLUME): "ext4"}
    with patch.object(volume, "record_file", lambda: volumes), patch.object(volume, "mount_types", lambda: mounts):
        volume.record_volume(VOLUME / "meshcron", "another node")
    identity = directory.DataDirectory(sample / "worker", "").original_identity()
    nowhere = directory.DirectoryPlace(machine_id="", st_dev=0, st_ino=0)
    (sample / "pool").mkdir()
    with on_pool(), patch.object(directory.DataDirectory, "_place", lambda _: nowhere):
        directory.DataDirectory(sample / "pool", "").identity(lambda: identity)


def _write_neglected_files(data_dir: Path) -> None:
    """Let the product write the files of a lasting problem, of five crashes in five hours, and of a retired machine."""
    data_dir.mkdir()
    schedule = ReminderSchedule()
    schedule.observe([LOW_DISK], (), 0)
    schedule.record_acceptance(schedule.observe([LOW_DISK], (), DAY_US), DAY_US)
    (data_dir / watch.FILE).write_bytes(schedule.encode())
    for hour in range(6):
        crashes.Crashes(data_dir, BOOT_ID).record_start(Instant(hour * HOUR_US, hour * HOUR_US))
    marker.mark_retired(data_dir, Mock(is_retired=True))


def _write_fault_files(data_dir: Path, state: State) -> None:
    """Let the product write the files of a crash on one job, a stopped run, an open request and a rollback."""
    data_dir.mkdir()
    series = crashes.Crashes(data_dir, BOOT_ID)
    for _ in range(2):
        series.record_suspect(SUSPECT, RELEASE)

    with patch.multiple(detached, _has_left=Mock(return_value=True), _monotonic_us=Mock(return_value=1)):
        detached.DetachedProcesses(200, data_dir / "stop").add(frozenset({DETACHED}))

    senders = Mock(current=Mock(pid=SUBMISSION.sender_pid))
    with (data_dir / "status").open("wb") as status, patch.object(submit, "_boot_ticks", return_value=SUBMISSION.start):
        submit._enqueue(senders, "execution", status.fileno(), ())

    rolled_back = data_dir / "rolled-back"
    rolled_back.mkdir()
    newer_jobs.save(rolled_back, state)
    quarantine.make_room(rolled_back, "the only voter was rolled back")


def _write_takeover_files(data_dir: Path) -> None:
    """Let the product write the files of an adoption, and of a replica that waits for a user's choice or has got it."""
    data_dir.mkdir()
    marker.begin_recovery(data_dir, marker.Recovery("adopted", ("former",), 1, index=100_042, adopted_index=42))
    (data_dir / "local-rows.json").write_text(json.dumps(local_rows(), indent=1) + "\n")
    for name, newer_replica in (("waiting", "two"), ("chosen", "")):
        (data_dir / name).mkdir()
        agent = Mock(keeps_newer_data=True, keeper=Mock(newer_replica=newer_replica))
        with suppress(TimeoutError):
            asyncio.run(asyncio.wait_for(choice.watch(data_dir / name, agent, Mock()), choice.POLL_SECONDS))
    with patch.object(choice, "_is_running", return_value=False):
        choice.choose(data_dir / "chosen", "recover")


def main() -> None:
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit(__doc__)
    target = Path(sys.argv[1]).absolute()
    if (target / f"data-{RELEASE}.tar.xz").exists():
        sys.exit(f"{target} already has samples of {RELEASE}; raise the version, or name another directory")
    links = json.loads(subprocess.check_output(["ip", "-json", "link"]))
    if any("UP" in link["flags"] for link in links):
        sys.exit(f"this is not a new network namespace\n{__doc__}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.unshare(os.CLONE_NEWUTS)
    socket.sethostname("sample")  # an agent's certificate has the host name
    with tempfile.TemporaryDirectory() as work:
        record(target, Path(work))


if __name__ == "__main__":
    main()
