"""The planner: the arguments and environment with which a job is spawned, and the launches that it refuses."""

from __future__ import annotations

import errno
import pwd
import resource
import shlex
import shutil
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.runner.specs import check_of
from meshcron.domain.model import Job, Launch, Limits
from meshcron.errors import InvalidRequest
from meshcron.runtime.processes.host.network_mounts import NetworkMounts
from meshcron.runtime.processes.launch import Plan, Planner, RunAsPolicy, Tools, User, why_not
from meshcron.runtime.processes.trampoline import ON_HOST, THROUGH_PROGRAM

ROOT = User("root", 0, 0, "/root")
ALICE = User("alice", 1000, 1000, "/home/alice")
TOOLS = Tools("/usr/bin/setpriv", "/usr/bin/prlimit", "/usr/bin/nice")
DIRECTORY = "/var/lib/meshcron/open/a"


def launch(command: str = "date", **fields: Any) -> Launch:
    defaults: dict[str, Any] = {"env": {}, "cwd": "/", "run_as_user": "", "payload": "", "nice": 0, "limits": Limits()}
    return Launch(execution_id="a", command=command, **({"shell": True} | defaults | fields))


def command_of(plan: Plan) -> list[str]:
    """The arguments of the last line of a plan's script, after `exec`."""
    return shlex.split(plan.script.decode().splitlines()[-1])[1:]


def directory_of(plan: Plan) -> str:
    """The working directory that a plan's script tries first."""
    return shlex.split(plan.script.decode().splitlines()[-3])[2]


@pytest.fixture
def users(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fake a user database that contains only bob."""

    def getpwnam(name: str) -> pwd.struct_passwd:
        if name != "bob":
            raise KeyError(name)
        return pwd.struct_passwd(("bob", "x", 1001, 1002, "", "/nowhere/bob", "/bin/zsh"))

    monkeypatch.setattr(pwd, "getpwnam", getpwnam)


def test_a_job_that_runs_as_the_user_of_the_agent_gets_its_environment_directly() -> None:
    """No switch to another user is needed. The trampoline is therefore started with the job's environment. Its
    arguments name neither the command nor the working directory."""
    plan = Planner(RunAsPolicy(), ALICE, TOOLS).plan(launch(env={"A": "b", "MESHCRON_EXECUTION": "7-x"}), DIRECTORY)
    assert plan.argv == ["/bin/sh", "-c", f"umask 077; {ON_HOST}", DIRECTORY]
    assert (directory_of(plan), command_of(plan)) == ("/", ["/bin/sh", "-c", "date"])
    assert b"export" not in plan.script
    assert plan.env == {
        "A": "b",
        "HOME": "/home/alice",
        "LOGNAME": "alice",
        "MESHCRON_EXECUTION": "7-x",
        "PATH": "/usr/local/bin:/usr/bin:/bin",
        "SHELL": "/bin/sh",
        "USER": "alice",
    }
    assert (plan.payload, plan.mark) == (b"", b"MESHCRON_EXECUTION=7-x")
    assert (plan.uid, plan.gid) == (1000, None)


@pytest.mark.usefixtures("users")
def test_a_job_that_runs_as_another_user_gets_its_command_and_environment_from_a_script() -> None:
    """The agent runs as root, and switches to the job's user with `setpriv`. The job's variables, such as `LD_PRELOAD`,
    must not reach `setpriv`. They are set by a script that runs after the switch."""
    planner = Planner(RunAsPolicy(("bob",)), ROOT, TOOLS)
    as_bob = launch("echo $LD_PRELOAD", run_as_user="bob", env={"LD_PRELOAD": "x.so"}, cwd="")
    plan = planner.plan(as_bob, DIRECTORY, User.named("bob"))
    assert plan.argv[:6] == ["/bin/sh", "-c", THROUGH_PROGRAM, DIRECTORY, "/", TOOLS.setpriv]
    assert {"--reuid=bob", "--regid=+1002", "--init-groups"} < set(plan.argv)
    assert plan.argv[-4:] == ["--", "/bin/sh", "-c", ". /proc/self/fd/3"]
    assert plan.env == {}
    assert not any("LD_PRELOAD" in argument for argument in plan.argv)
    assert plan.script.decode().splitlines()[-3:] == [
        "cd -- /nowhere/bob 2>/dev/null || cd -- / || exit 126",
        "unset OLDPWD",
        "exec /bin/sh -c 'echo $LD_PRELOAD'",
    ]
    assert (plan.uid, plan.gid) == (1001, 1002)


@pytest.mark.parametrize("own", [ROOT, ALICE])
def test_a_job_that_names_the_user_of_the_agent_starts_like_one_that_names_no_user(own: User) -> None:
    planner = Planner(RunAsPolicy(), own, TOOLS)
    assert planner.plan(launch(run_as_user=own.name), DIRECTORY) == planner.plan(launch(), DIRECTORY)


@pytest.mark.parametrize("own", [ROOT, ALICE])
def test_another_name_for_the_uid_of_the_agent_is_refused(own: User) -> None:
    planner = Planner(RunAsPolicy(("alias",)), own, TOOLS)
    with pytest.raises(InvalidRequest, match="'alias' has the UID of the agent's own user"):
        planner.plan(launch(run_as_user="alias"), DIRECTORY, User("alias", own.uid, 5, "/"))


@pytest.mark.parametrize("shell", [True, False])
def test_no_field_of_another_users_job_reaches_a_process_of_root(shell: bool) -> None:
    """Root's processes get `argv` and `env`, and those are the same for every job of a user."""
    planner, bob = Planner(RunAsPolicy(("bob",)), ROOT, TOOLS), User("bob", 1001, 1002, "/home/bob")
    plain = planner.plan(launch(run_as_user="bob"), DIRECTORY, bob)
    fields = {"env": {"A": "b"}, "cwd": "/x", "umask": "000", "nice": 5, "limits": Limits(2**30, 9), "payload": "{}"}
    for executor in ("shell", "http"):
        full = planner.plan(launch("id", run_as_user="bob", shell=shell, executor=executor, **fields), DIRECTORY, bob)
        assert (full.argv, full.env, full.is_for_sender) == (plain.argv, plain.env, False)


def test_the_only_if_command_of_a_job_has_the_user_of_the_job() -> None:
    job = Job(name="a", schedule="@daily", command="true", only_if="id", run_as_user="bob")
    assert check_of(job, 1, 1).run_as_user == "bob"


def test_any_other_user_must_be_listed() -> None:
    assert not RunAsPolicy().allows("root", own="alice")
    assert not RunAsPolicy().allows("bob", own="alice")
    assert RunAsPolicy(("bob",)).allows("bob", own="alice")


@pytest.mark.usefixtures("users")
@pytest.mark.parametrize(
    ("own", "tools", "user", "expected"),
    [
        (ROOT, TOOLS, "carol", "may not run jobs as 'carol' (allow it on that machine: meshcron up --run-as carol)"),
        (ROOT, TOOLS, "ghost", "no user 'ghost' on this machine (create it"),
        (ALICE, TOOLS, "bob", "the agent runs as 'alice' and cannot become 'bob' (run it as root)"),
        (ROOT, Tools("", "", ""), "bob", "setpriv of util-linux is missing on this machine (install util-linux)"),
    ],
)
def test_a_job_that_cannot_run_as_the_requested_user_is_refused_with_a_remedy(
    own: User, tools: Tools, user: str, expected: str
) -> None:
    """There are four causes: the user is not allowed, the user does not exist, the agent is not root, or `setpriv` is
    not installed."""
    planner = Planner(RunAsPolicy(("bob", "ghost")), own, tools)
    with pytest.raises(InvalidRequest) as raised:
        planner.plan(launch(run_as_user=user), DIRECTORY, User.named(user))
    assert expected in str(raised.value)
    assert raised.value.field == "run_as_user"


def test_preparing_a_launch_does_not_access_a_network_file_system(monkeypatch: pytest.MonkeyPatch) -> None:
    """An unreachable file server would block the agent. The agent therefore does not check whether a working directory
    or program on a network mount exists."""

    def hang(*_: object, **__: object) -> None:
        raise AssertionError("here the agent would stand still")

    monkeypatch.setattr(NetworkMounts, "hold", lambda _, path: str(path).startswith("/home/alice"))
    monkeypatch.setattr(Path, "is_dir", hang)
    monkeypatch.setattr(shutil, "which", hang)
    planner = Planner(RunAsPolicy(), ALICE, TOOLS)
    for cwd, directory in {"": "/home/alice", "far": "/home/alice/far"}.items():
        plan = planner.plan(launch("bin/tool -x", shell=False, cwd=cwd), DIRECTORY)
        assert (directory_of(plan), command_of(plan)) == (directory, [f"{directory}/bin/tool", "-x"])


def test_a_job_cannot_get_a_higher_process_limit_or_priority_than_the_agent_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A job's process limit is capped at the agent's own hard limit. A negative `nice` value is ignored."""
    monkeypatch.setattr("meshcron.runtime.processes.launch.threads_of", lambda _uid: 20)
    planner = Planner(RunAsPolicy(), ALICE, TOOLS)

    def wrapping(hard: int, **fields: Any) -> list[str]:
        monkeypatch.setattr(resource, "getrlimit", lambda _which: (hard, hard))
        return command_of(planner.plan(launch(**fields), DIRECTORY))[:-3]

    limits = Limits(memory_bytes=1000, processes=10)
    none = resource.RLIM_INFINITY
    # The kernel counts all tasks of a user, so 10 becomes 32: the user has 20 threads, and the job needs 2 helper
    # processes.
    assert wrapping(none, limits=limits) == [TOOLS.prlimit, "--nproc=32", "--"]
    assert wrapping(5, limits=limits) == [TOOLS.prlimit, "--nproc=5", "--"]
    assert wrapping(none, nice=5) == [TOOLS.nice, "-n", "5"]
    assert wrapping(none, nice=-5) == []
    both = wrapping(none, nice=5, limits=limits)
    assert both == [TOOLS.nice, "-n", "5", TOOLS.prlimit, "--nproc=32", "--"]


@pytest.mark.parametrize(
    ("fields", "field", "expected"),
    [
        ({"nice": 3}, "nice", "install coreutils"),
        ({"limits": Limits(processes=1)}, "limits.processes", "install util-linux"),
    ],
)
def test_a_missing_nice_or_prlimit_is_named_in_the_error(fields: dict[str, Any], field: str, expected: str) -> None:
    """The job is refused instead of running without its limit."""
    with pytest.raises(InvalidRequest) as raised:
        Planner(RunAsPolicy(), ALICE, Tools("", "", "")).plan(launch(**fields), DIRECTORY)
    assert raised.value.field == field
    assert expected in str(raised.value)


@pytest.mark.parametrize(
    ("version_text", "is_usable"), [("setpriv from util-linux 2.38.1", True), ("BusyBox v1.36.1", False)]
)
def test_the_setpriv_of_busybox_counts_as_missing(tmp_path: Path, version_text: str, is_usable: bool) -> None:
    """On Alpine, setpriv has no --reuid, and its usage text would become the job's output."""
    program = tmp_path / "setpriv"
    program.write_text(f"#!/bin/sh\necho {version_text}\n")
    program.chmod(0o755)
    assert Tools.found(str(tmp_path)).setpriv == (str(program) if is_usable else "")


@pytest.mark.parametrize("passes", [False, True])
def test_capabilities_are_dropped_only_if_the_agent_would_pass_some_on(passes):
    """The option fails with util-linux before 2.37 if the kernel knows more capabilities."""
    planner = Planner(RunAsPolicy(("alice",)), ROOT, Tools(TOOLS.setpriv, "", "", passes_capabilities=passes))
    assert ("--inh-caps=-all" in planner.plan(launch(run_as_user="alice"), DIRECTORY, ALICE).argv) == passes


def test_a_process_limit_cannot_be_set_for_a_job_that_runs_as_root() -> None:
    """The kernel ignores the process limit for root."""
    with pytest.raises(InvalidRequest, match="run_as_user"):
        Planner(RunAsPolicy(), ROOT, TOOLS).plan(launch(limits=Limits(processes=5)), DIRECTORY)


@pytest.mark.parametrize(
    ("cwd", "home", "directory"),
    [
        ("", "here", "{home}"),
        ("", "gone", "/"),
        ("", "", "/"),
        ("/usr", "here", "/usr"),
        ("below", "here", "{home}/below"),
    ],
)
def test_the_working_directory_defaults_to_home_or_the_root_directory(
    tmp_path: Path, cwd: str, home: str, directory: str
) -> None:
    """A job without `cwd` starts in its user's home directory, or in `/` if there is none. A relative `cwd` is relative
    to the home directory."""
    (tmp_path / "here/below").mkdir(parents=True)
    path = str(tmp_path / home) if home else ""
    plan = Planner(RunAsPolicy(), User("alice", 1000, 1000, path), TOOLS).plan(launch(cwd=cwd), DIRECTORY)
    assert directory_of(plan) == directory.format(home=path)


def test_without_a_shell_the_program_is_resolved_to_an_absolute_path(tmp_path: Path) -> None:
    """The program is searched in the job's PATH, or relative to its working directory."""
    program = tmp_path / "exit"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)

    def plan(command: str, **fields: Any) -> list[str]:
        return command_of(Planner(RunAsPolicy(), ALICE, TOOLS).plan(launch(command, shell=False, **fields), DIRECTORY))

    assert plan("exit 'a b' $c", env={"PATH": str(tmp_path)}) == [str(program), "a b", "$c"]
    assert plan("./exit", cwd=str(tmp_path)) == [str(program)]
    with pytest.raises(InvalidRequest, match="no program 'exit'"):
        plan("exit", env={"PATH": "/"})


def test_an_os_error_at_the_start_of_a_job_is_turned_into_a_readable_message() -> None:
    """The message names the affected file, or suggests a remedy such as `ulimit -n`."""
    assert why_not(OSError(errno.E2BIG, "Argument list too long")).endswith("use the payload)")
    assert "ulimit -n" in why_not(OSError(errno.EMFILE, "Too many open files"))
    assert (
        why_not(PermissionError(errno.EACCES, "Permission denied", "/x")) == "cannot be started: Permission denied: /x"
    )
    assert why_not(InvalidRequest("cwd", "no folder", "create it")) == "cwd: no folder (create it)"
