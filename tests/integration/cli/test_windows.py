"""The command line with the streams, files and quotes of Windows, imitated on Linux, as a client of a real agent."""

from __future__ import annotations

import json
import select
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import psutil
import pytest

from tests.integration.agent.real_agent import RealAgent, environment, until_there, wait_for
from tests.integration.cli.client_commands import PROGRAM

pytestmark = pytest.mark.named

SECONDS = 60
"""The timeout of a command."""

TEXT = "Grüße 日本語"
"""No legacy code page has all of these characters."""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data")
    real.start()
    yield real
    real.stop()


class Laptop:
    """A user's session on Windows, with the URL and the token of an agent."""

    def __init__(self, agent: RealAgent, directory: Path) -> None:
        self.directory = directory
        self.variables = environment(MESHCRON_URL=agent.url, MESHCRON_TOKEN=agent.token)

    def start(self, *args: str, stdout: int | IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, PROGRAM, "win32", *args],
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=subprocess.PIPE,
            env=self.variables,
            cwd=self.directory,
        )

    def meshcron(self, *args: str, code: int = 0, stdout: int = subprocess.PIPE) -> str:
        """Run a command, and return its stdout and stderr, which must be UTF-8."""
        with self.start(*args, stdout=stdout) as process:
            try:
                output, errors = process.communicate(timeout=SECONDS)
            finally:
                process.kill()
        assert process.returncode == code, (output, errors)
        return ((output or b"") + errors).decode()

    def interrupt(self, *args: str, awaited: str) -> tuple[int, str]:
        """Run a command, and press Ctrl-C when it has printed a text. Returns its exit code and its stderr."""
        screen = self.directory / "screen"
        with screen.open("wb") as stdout, self.start(*args, stdout=stdout) as process:
            try:
                wait_for(lambda: awaited.encode() in screen.read_bytes(), f"{awaited} on the screen", SECONDS)
                wait_for(lambda: is_waiting(process.pid), "the command to wait", SECONDS)
                process.send_signal(signal.SIGINT)
                _, errors = process.communicate(timeout=20)  # a read of the client times out after 30 s
            finally:
                process.kill()
        return process.returncode, errors.decode()

    def program(self, source: str) -> str:
        """The command line of a Python program."""
        (self.directory / "program.py").write_text(f"import pathlib, sys\n{source}")
        return shlex.join([sys.executable, "program.py"])


def is_waiting(pid: int) -> bool:
    return psutil.Process(pid).status() == psutil.STATUS_SLEEPING


@pytest.fixture
def laptop(agent: RealAgent, tmp_path: Path) -> Laptop:
    return Laptop(agent, tmp_path)


def test_text_that_is_not_ascii_survives_arguments_pipes_and_files(laptop: Laptop, agent: RealAgent) -> None:
    assert TEXT in laptop.meshcron("add", "hello", "@manually", "--display-name", TEXT, "--", f"echo {TEXT}")
    assert laptop.meshcron("run", "hello", "--wait") == f"{TEXT}\n"
    assert json.loads(laptop.meshcron("ls", "--json"))[0]["displayname"] == TEXT
    assert "日本語" in laptop.meshcron("show", "日本語", code=3)
    for command in ("show", "output"):
        assert TEXT in laptop.meshcron(command, "hello")

    (laptop.directory / "saved.yaml").write_bytes(laptop.meshcron("export").encode())
    laptop.meshcron("rm", "hello")
    assert "1 created" in laptop.meshcron("apply", "*.yaml")
    assert agent.call("GET", "/v1/jobs/hello")["command"] == f"echo {TEXT}"


def test_the_command_of_a_job_is_not_expanded_on_the_client(laptop: Laptop, agent: RealAgent) -> None:
    """By default, click replaces variables, `~` and patterns in the arguments on Windows."""
    (laptop.directory / "local.log").touch()
    for command in ("echo $PATH", "~/backup", "*.log"):
        laptop.meshcron("add", "literal", "@manually", "--replace", "--", command)
        assert agent.call("GET", "/v1/jobs/literal")["command"] == command


def test_single_quotes_that_cmd_exe_has_kept_store_no_job(laptop: Laptop, agent: RealAgent) -> None:
    assert 'Try: "echo hello"' in laptop.meshcron("add", "hello", "@manually", "--", "'echo", "hello'", code=2)
    assert agent.jobs() == []


def test_double_quotes_that_set_has_kept_in_variables_are_ignored(laptop: Laptop, agent: RealAgent) -> None:
    agent.add("hello")
    laptop.variables |= {"MESHCRON_URL": f'"{agent.url}"', "MESHCRON_TOKEN": f'"{agent.token}"'}
    assert "hello" in laptop.meshcron("ls")


def test_a_time_of_day_needs_a_zone_because_that_of_windows_has_no_name(laptop: Laptop, agent: RealAgent) -> None:
    laptop.variables["TZ"] = "<+01>-1"  # an offset without a name
    assert "Try: --tz" in laptop.meshcron("add", "hello", "0 3 * * *", "--", "true", code=2)
    assert agent.jobs() == []


def test_ui_opens_a_link_that_signs_in(laptop: Laptop, agent: RealAgent) -> None:
    """Windows has no variable DISPLAY. The browser here is a program that saves its argument."""
    laptop.variables["BROWSER"] = laptop.program("pathlib.Path('link').write_text(sys.argv[1])") + " %s"
    printed_link = laptop.meshcron("ui").strip()
    assert (laptop.directory / "link").read_text() == printed_link
    response = agent.client("GET", printed_link.removeprefix(agent.url))
    assert response.status == 303
    assert "HttpOnly" in response.headers["Set-Cookie"]


def test_edit_accepts_the_file_as_notepad_saves_it(laptop: Laptop, agent: RealAgent) -> None:
    agent.add("hello", "echo before")
    laptop.variables["EDITOR"] = laptop.program(
        "file = pathlib.Path(sys.argv[1])\n"
        f"file.write_text(file.read_text('utf-8-sig').replace('before', {TEXT!r}), 'utf-8-sig', newline='\\r\\n')"
    )
    laptop.meshcron("edit", "hello")
    assert agent.call("GET", "/v1/jobs/hello")["command"] == f"echo {TEXT}"


def test_a_closed_pipe_ends_a_command_silently(laptop: Laptop, agent: RealAgent) -> None:
    """On Windows, a write to a closed pipe fails with EINVAL. On Linux, a write to an epoll descriptor does."""
    agent.add("hello")
    with select.epoll() as closed_pipe:
        assert laptop.meshcron("ls", stdout=closed_pipe.fileno(), code=1) == ""


def test_ctrl_c_ends_the_wait_for_a_silent_job_and_the_job_continues(laptop: Laptop, agent: RealAgent) -> None:
    """The output must appear while the job runs."""
    release = laptop.directory / "release"
    agent.add("slow", f"echo Grüße; {until_there(release)}")
    try:
        code, errors = laptop.interrupt("run", "slow", "--wait", awaited="Grüße")
        assert code == 130
        assert "running" in errors
        assert laptop.interrupt("output", "slow", "-f", awaited="Grüße")[0] == 130
        assert [execution["status"] for execution in agent.executions("slow")] == ["running"]
    finally:
        release.touch()
