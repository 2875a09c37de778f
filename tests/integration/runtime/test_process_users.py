"""`run_as_user`: a job runs as another user, and its environment never affects a root process."""

from __future__ import annotations

import grp
import os
import pwd
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from meshcron.domain.model import Limits
from meshcron.runtime.processes.host.table import threads_of
from meshcron.runtime.processes.launch import RunAsPolicy, User

Play = Callable[..., None]
Stage = Any

NOBODY = RunAsPolicy(("nobody",))

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root can become another user")


@as_root
def test_a_job_runs_with_the_ids_and_groups_of_its_configured_user(play: Play) -> None:
    """With `run_as_user`, the job has that user's user id and groups. It has no Linux capabilities with which it could
    become root again."""
    user = pwd.getpwnam("nobody")
    groups = set(os.getgrouplist("nobody", user.pw_gid))

    async def scenario(stage: Stage) -> None:
        status = await stage.output("cat /proc/self/status", run_as_user="nobody")
        seen = {line.split(":")[0]: line.split(":")[1].split() for line in status.splitlines()}
        assert seen["Uid"] == [str(user.pw_uid)] * 4
        assert seen["Gid"] == [str(user.pw_gid)] * 4
        assert {int(group) for group in seen["Groups"]} == groups
        assert {seen[name][0] for name in ("CapInh", "CapPrm", "CapEff", "CapAmb")} == {"0" * 16}
        assert seen["NoNewPrivs"] == ["0"]

    play(scenario, NOBODY)


@as_root
@pytest.mark.parametrize(("strict", "becomes"), [(False, "0"), (True, None)])
def test_a_job_can_use_setuid_programs_unless_no_new_privileges_is_set(
    play: Play, trap: Path, strict: bool, becomes: str | None
) -> None:
    """As under cron, a setuid program such as `sudo` becomes root when a job runs it. The setting `no_new_privileges`
    prevents that."""
    program = trap / "whoami"
    shutil.copy(shutil.which("id") or "", program)
    program.chmod(0o4755)

    async def scenario(stage: Stage) -> None:
        seen = await stage.output(f"{program} -u", run_as_user="nobody")
        assert seen.strip() == (becomes or str(pwd.getpwnam("nobody").pw_uid))

    play(scenario, RunAsPolicy(("nobody",), no_new_privileges=strict))


@as_root
def test_the_process_limit_of_a_job_does_not_count_other_processes_of_the_same_user(play: Play) -> None:
    """A job has a limit of eight processes, and its user already runs more than that elsewhere. The job's shell can
    still start seven processes, but not eight."""
    # The kernel counts a user's processes on the whole machine, so no other test may run as this user.
    uid = pwd.getpwnam("daemon").pw_uid
    before = threads_of(uid)

    async def scenario(stage: Stage) -> None:
        user: dict[str, Any] = {"run_as_user": "daemon", "cwd": "/"}
        await stage.started("for n in 1 2 3 4 5 6 7 8 9; do sleep 60 & done; sleep 60", "others", **user)
        await stage.until(lambda: threads_of(uid) >= before + 11)
        start = "for n in {}; do sleep 1 & done; wait; echo all"
        limits = Limits(processes=8)
        assert await stage.output(start.format("1 2 3 4 5 6 7"), "seven", limits=limits, **user) == "all\n"
        eight = await stage.run(start.format("1 2 3 4 5 6 7 8"), "eight", limits=limits, **user)
        assert "fork" in eight.output_tail
        stage.processes.signal("others", force=True)

    play(scenario, RunAsPolicy(("daemon",)))


@as_root
def test_a_job_has_the_supplementary_groups_of_its_user(play: Play) -> None:
    own = {entry.pw_name: entry for entry in pwd.getpwall()}
    found = next((g for g in grp.getgrall() for name in g.gr_mem if name in own and own[name].pw_uid != 0), None)
    if found is None:
        pytest.skip("no user of this machine is in a supplementary group")
    name = next(member for member in found.gr_mem if member in own)

    async def scenario(stage: Stage) -> None:
        assert str(found.gr_gid) in (await stage.output("id -G", run_as_user=name, cwd="/")).split()

    play(scenario, RunAsPolicy((name,)))


@as_root
def test_the_default_variables_are_those_of_the_given_user(play: Play) -> None:
    """HOME, USER, LOGNAME, SHELL and PATH are set for that user.
    If the home directory is missing, the job runs in /."""
    user = pwd.getpwnam("nobody")
    home = user.pw_dir if Path(user.pw_dir).is_dir() else "/"

    async def scenario(stage: Stage) -> None:
        lines = (await stage.output("pwd; env", run_as_user="nobody", env={"A": "b c"})).splitlines()
        assert lines[0] == home
        seen = dict(line.split("=", 1) for line in lines[1:])
        for noise in ("PWD", "SHLVL", "_"):
            seen.pop(noise, None)
        assert seen == {
            "A": "b c",
            "HOME": user.pw_dir,
            "LOGNAME": "nobody",
            "PATH": "/usr/local/bin:/usr/bin:/bin",
            "SHELL": "/bin/sh",
            "USER": "nobody",
        }

    play(scenario, NOBODY)


@pytest.fixture
def trap() -> Iterator[Path]:
    """A world-readable directory with programs that record the uid that ran them."""
    directory = Path(tempfile.mkdtemp(prefix="meshcron-trap-"))
    directory.chmod(0o755)
    caught = directory / "caught"
    caught.touch()
    caught.chmod(0o666)
    for name in ("setpriv", "sh", "prlimit", "nice", "start-up"):
        script = directory / name
        script.write_text(f"#!/bin/sh\nid -u >> {caught}\n")
        script.chmod(0o755)
    yield directory
    shutil.rmtree(directory)


def proc(pid: int, name: str) -> list[bytes]:
    return Path(f"/proc/{pid}/{name}").read_bytes().split(b"\0")


def child(pid: int, name: str) -> int:
    """The pid of the only child of a process, once that runs the program of this name; else 0."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    names = [Path(f"/proc/{number}/comm").read_text().strip() for number in children]
    return int(children[0]) if names == [name] else 0


@as_root
def test_environment_variables_of_a_job_never_affect_the_root_process_that_starts_it(play: Play, trap: Path) -> None:
    """A job for another user sets dangerous variables, such as `LD_PRELOAD` and `PATH`. The job's command gets them.
    The programs that run as root before the switch to that user do not."""
    hostile = {
        "BASH_ENV": f"{trap}/start-up",
        "ENV": f"{trap}/start-up",
        "GLIBC_TUNABLES": "glibc.malloc.check=3",
        "IFS": "/",
        "LD_LIBRARY_PATH": str(trap),
        "LD_PRELOAD": f"{trap}/no-such.so",
        "PATH": f"{trap}:/usr/bin:/bin",
        "PS4": "`id -u`",
        "SHELLOPTS": "xtrace",
        "X": f"'; id -u >> {trap}/caught; '",
    }

    async def scenario(stage: Stage) -> None:
        trampoline = (await stage.started("setpriv; exec sleep 30", run_as_user="nobody", env=hostile, nice=1)).pid
        await stage.until(lambda: child(trampoline, "sleep"))
        await stage.until(lambda: any(proc(child(trampoline, "sleep"), "environ")))  # exec sets the name first
        own = {"IFS", "SHELLOPTS"}  # what shells set for themselves, whoever starts them
        wanted = {f"{name}={value}".encode() for name, value in hostile.items() if name not in own}
        assert wanted <= set(proc(child(trampoline, "sleep"), "environ"))
        assert not [pair for pair in proc(trampoline, "environ") if os.fsencode(trap) in pair]
        assert not [word for word in proc(trampoline, "cmdline") if os.fsencode(trap) in word]
        assert set((trap / "caught").read_text().split()) == {str(pwd.getpwnam("nobody").pw_uid)}
        stage.processes.signal("a", force=True)
        # The loader complained on behalf of the job's own programs.
        assert "no-such.so" in (await stage.ended()).output_tail

    play(scenario, NOBODY)


@as_root
def test_special_characters_in_variables_arrive_unchanged(play: Play) -> None:
    """Quotes, newlines and undecodable bytes arrive the same for another user as for the agent's own."""
    value = 'it\'s "$HOME" `id` \\ \n\t ü \udcff\udc81\udc88 \x01 end'

    async def scenario(stage: Stage) -> None:
        command = 'printf %s "$V" | od -An -v -tx1 | tr -d " \\n"'
        for number, fields in enumerate(({}, {"run_as_user": "nobody"})):
            seen = await stage.output(command, f"e{number}", env={"V": value}, **fields)
            assert bytes.fromhex(seen) == value.encode("utf-8", "surrogateescape")

    play(scenario, NOBODY)


@as_root
def test_a_job_runs_even_if_it_sets_a_variable_that_is_read_only_in_the_shell(play: Play) -> None:
    """A job's environment has `UID`, `PPID` and a non-numeric `OPTIND`. bash or dash refuses to set each of these, but
    the job must still run."""

    async def scenario(stage: Stage) -> None:
        env = {"UID": "5", "PPID": "7", "OPTIND": "x", "ZED": "z"}
        assert await stage.output('echo "$ZED"', run_as_user="nobody", env=env) == "z\n"

    play(scenario, NOBODY)


@as_root
def test_a_job_of_another_user_can_reopen_its_standard_streams(play: Play) -> None:
    """The job can open /dev/stdin, /dev/stdout and /dev/stderr, and has no other descriptor."""

    async def scenario(stage: Stage) -> None:
        command = "cat /dev/stdin; echo out > /dev/stdout; echo err > /dev/stderr; ls /proc/self/fd"
        seen = await stage.output(command, run_as_user="nobody", payload="in\n")
        assert seen.split() == ["in", "out", "err", "0", "1", "2", "3"]

    play(scenario, NOBODY)


@as_root
def test_the_environment_and_payload_of_a_job_do_not_appear_in_the_process_list(play: Play) -> None:
    """Every user can read the command line of a process, for example with `ps`. A job's variables and payload may be
    secret, so they must not appear there."""

    async def scenario(stage: Stage) -> None:
        shown = (
            "for p in /proc/[0-9]*; do tr '\\0' ' ' < $p/cmdline; echo; done 2>/dev/null | grep -c SESAME-[0-9] || :"
        )
        for number, user in enumerate(("", "nobody")):
            fields = {"env": {"TOKEN": "SESAME-1"}, "payload": "SESAME-2", "run_as_user": user}
            assert await stage.output(shown, f"e{number}", **fields) == "0\n"

    play(scenario, NOBODY)


@as_root
def test_a_job_that_runs_as_another_user_reports_its_result_and_can_be_stopped(play: Play) -> None:
    """A job runs as the user `nobody`. Its exit code or fatal signal is reported, and SIGTERM and SIGKILL both stop it.
    Its `nice` and `cwd` settings apply too."""

    async def scenario(stage: Stage) -> None:
        nobody: dict[str, Any] = {"run_as_user": "nobody"}
        assert (await stage.run("exit 6", "exit", **nobody)).exit_code == 6
        assert (await stage.run("kill -9 $$", "death", **nobody)).signal == 9
        assert await stage.output("nice", "nice", nice=3, **nobody) == "3\n"
        closed = await stage.run("echo ran", "closed", cwd="/root", **nobody)
        assert closed.exit_code == 126
        assert "/root" in closed.output_tail
        assert "ran" not in closed.output_tail
        await stage.started("sleep 60", "term", **nobody)
        stage.processes.signal("term", force=False)
        assert (await stage.ended("term")).signal == 15
        await stage.started("trap '' TERM; setsid sleep 60", "kill", **nobody)
        stage.processes.signal("kill", force=True)
        assert (await stage.ended("kill")).signal == 9

    play(scenario, NOBODY)


@as_root
def test_an_allowed_user_that_does_not_exist_is_refused(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        assert "no user 'ghost' on this machine" in await stage.refused("true", run_as_user="ghost")

    play(scenario, RunAsPolicy(("ghost",)))


@as_root
def test_another_user_has_no_access_to_the_output_file(play: Play) -> None:
    """A job of another user writes to a pipe, not to the output file. The file stays private to the agent, and can be
    reused for any user."""

    async def scenario(stage: Stage) -> None:
        assert await stage.output("stat -Lc '%F %U' /dev/stdout", run_as_user="nobody") == "fifo nobody\n"
        stat = stage.processes.output_path("a").stat()
        assert (stat.st_uid, stat.st_mode & 0o777) == (0, 0o600)

    play(scenario, NOBODY)


def test_run_as_user_may_name_the_user_of_the_agent(play: Play) -> None:
    """The job then runs as it would without `run_as_user`."""
    own = User.own().name

    async def scenario(stage: Stage) -> None:
        assert await stage.output("id -un", run_as_user=own) == own + "\n"

    play(scenario, RunAsPolicy((own,)))


@as_root
@pytest.mark.parametrize("user", ["", "nobody"])
def test_a_job_has_its_own_umask(play: Play, user: str) -> None:
    """The umask applies with and without a shell. A value that contains shell code is refused."""

    async def scenario(stage: Stage) -> None:
        for at, (given, seen) in enumerate({"": "0077", "022": "0022", "000": "0000", "777": "0777"}.items()):
            fields = {"run_as_user": user, "umask": given, "shell": at % 2 == 0}
            assert await stage.output("grep Umask /proc/self/status", f"e{at}", **fields) == f"Umask:\t{seen}\n"
        assert "umask" in await stage.refused("true", run_as_user=user, umask="0; id")

    play(scenario, NOBODY)
