"""The command line on Windows's Python, under Wine, as a client of a real agent on loopback."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import select
import shutil
import struct
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.cli import client_commands
from tests.integration.cli.wine import SECONDS, Wine, windows_path

pytestmark = [
    pytest.mark.named,
    pytest.mark.skipif(not (shutil.which("wine") and shutil.which("micromamba")), reason="needs wine and micromamba"),
]

TEXT = "Grüße 日本語"
"""No legacy code page has all of these characters."""


@pytest.fixture(scope="module")
def wine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Wine]:
    windows = Wine(tmp_path_factory.mktemp("wine"))
    try:
        windows.start()
        yield windows
    finally:
        windows.stop()


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data")
    real.start()
    yield real
    real.stop()


class Laptop:
    """A user's session on Windows, with the URL and the token of an agent."""

    def __init__(self, wine: Wine, agent: RealAgent, directory: Path) -> None:
        self.directory = directory
        self.python = ["wine", str(wine.python)]
        self.variables = wine.variables | {"MESHCRON_URL": agent.url, "MESHCRON_TOKEN": agent.token}

    def run(self, args: list[str], stdin: str = "", code: int = 0) -> str:
        """Run a program with pipes, and return its stdout and stderr, which must be UTF-8."""
        done = subprocess.run(
            args, input=stdin.encode(), capture_output=True, env=self.variables, cwd=self.directory, timeout=SECONDS,
            check=False,
        )  # fmt: skip
        assert done.returncode == code, done
        return (done.stdout + done.stderr).decode()

    def meshcron(self, *args: str, code: int = 0) -> str:
        return self.run([*self.python, "-m", "meshcron", *args], code=code)

    def cmd(self, arguments: str, code: int = 0) -> str:
        """Let cmd.exe parse the arguments and redirections of a meshcron command."""
        (self.directory / "line.bat").write_text(f"@python -m meshcron {arguments}\n", newline="\r\n")
        return self.run(["wine", "cmd", "/c", "line.bat"], code=code)

    def interrupt_on_console(self, args: list[str], awaited: str) -> tuple[int, str]:
        """Run Python on a console, and press Ctrl-C when it has printed a text. Returns its code and the screen."""
        keyboard, terminal = pty.openpty()
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 50, 200, 0, 0))
        command = ["setsid", "--ctty", *self.python, *args]
        process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=self.variables)
        received = bytearray()

        def read_screen() -> str:
            while select.select([keyboard], [], [], 0.2)[0]:
                received.extend(os.read(keyboard, 65536))
            return received.decode(errors="replace")

        try:
            wait_for(lambda: awaited in read_screen(), f"{awaited} on the console", SECONDS)
            os.write(keyboard, b"\x03")
            return process.wait(20), read_screen()
        finally:
            process.kill()
            process.wait()
            os.close(terminal)
            os.close(keyboard)


@pytest.fixture
def laptop(wine: Wine, agent: RealAgent, tmp_path: Path) -> Laptop:
    return Laptop(wine, agent, tmp_path)


def test_each_command_works_or_says_that_it_needs_linux(laptop: Laptop, agent: RealAgent) -> None:
    client_commands.write_files(laptop.directory, agent)
    program = [*laptop.python, windows_path(client_commands.PROGRAM), "native"]
    assert client_commands.unexpected_results(lambda commands: laptop.run(program, commands), agent) == []


def test_text_that_is_not_ascii_survives_arguments_pipes_and_files(laptop: Laptop, agent: RealAgent) -> None:
    assert TEXT in laptop.meshcron("add", "hello", "@manually", "--display-name", TEXT, "--", f"echo {TEXT}")
    assert agent.call("GET", "/v1/jobs/hello")["command"] == f"echo {TEXT}"
    assert laptop.meshcron("run", "hello", "--wait") == f"{TEXT}\n"
    assert json.loads(laptop.meshcron("ls", "--json"))[0]["displayname"] == TEXT
    assert "日本語" in laptop.meshcron("show", "日本語", code=3)
    for arguments in ("show hello", "output hello", "export"):
        laptop.cmd(f"{arguments} >saved.yaml")
        assert TEXT in (laptop.directory / "saved.yaml").read_text()

    laptop.meshcron("rm", "hello")
    assert "1 created" in laptop.meshcron("apply", "*.yaml")
    assert "hello" in laptop.meshcron("ls")
    assert agent.call("GET", "/v1/jobs/hello")["command"] == f"echo {TEXT}"


def test_the_command_of_a_job_is_not_expanded_on_the_client(laptop: Laptop, agent: RealAgent) -> None:
    """By default, click replaces variables, `~` and patterns in the arguments on Windows."""
    (laptop.directory / "local.log").touch()
    for command in ("echo $PATH %PATH%", "~/backup", "*.log"):
        laptop.meshcron("add", "literal", "@manually", "--replace", "--", command)
        assert agent.call("GET", "/v1/jobs/literal")["command"] == command


def test_cmd_exe_needs_double_quotes(laptop: Laptop, agent: RealAgent) -> None:
    assert 'Try: "echo hello"' in laptop.cmd("add hello @manually -- 'echo hello'", code=2)
    assert agent.jobs() == []
    laptop.variables |= {"MESHCRON_URL": f'"{agent.url}"', "MESHCRON_TOKEN": f'"{agent.token}"'}  # as `set` keeps them
    laptop.cmd('add hello "0 3 * * *" --tz UTC -- "echo hello"')
    assert agent.call("GET", "/v1/jobs/hello")["schedule"] == "0 3 * * *"


def test_a_time_of_day_needs_a_zone_because_that_of_windows_has_no_name(laptop: Laptop, agent: RealAgent) -> None:
    assert "Try: --tz" in laptop.meshcron("add", "hello", "0 3 * * *", "--", "true", code=2)
    assert agent.jobs() == []


def test_ui_opens_a_link_that_signs_in(laptop: Laptop, agent: RealAgent) -> None:
    """Windows has no variable DISPLAY. The browser here is a program that saves its argument."""
    (laptop.directory / "browser.py").write_text("import sys, pathlib; pathlib.Path('link').write_text(sys.argv[1])")
    laptop.variables["BROWSER"] = "python browser.py %s"
    printed_link = laptop.meshcron("ui").strip()
    assert (laptop.directory / "link").read_text() == printed_link
    response = agent.client("GET", printed_link.removeprefix(agent.url))
    assert response.status == 303
    assert "HttpOnly" in response.headers["Set-Cookie"]


def test_edit_accepts_the_file_as_notepad_saves_it(laptop: Laptop, agent: RealAgent) -> None:
    agent.add("hello", "echo before")
    (laptop.directory / "editor.py").write_text(
        "import sys, pathlib; file = pathlib.Path(sys.argv[1]); "
        f"file.write_text(file.read_text('utf-8-sig').replace('before', {TEXT!r}), 'utf-8-sig')"
    )
    laptop.variables["EDITOR"] = "python editor.py"
    laptop.meshcron("edit", "hello")
    assert agent.call("GET", "/v1/jobs/hello")["command"] == f"echo {TEXT}"


def test_a_closed_pipe_ends_a_command_silently(laptop: Laptop, agent: RealAgent) -> None:
    agent.add("hello")
    script = (
        "import os, subprocess, sys; reader, writer = os.pipe(); os.close(reader); "
        "sys.exit(subprocess.call([sys.executable, '-m', 'meshcron', 'ls'], stdout=writer))"
    )
    assert laptop.run([*laptop.python, "-c", script], code=1) == ""


def test_a_command_lets_the_console_interpret_colors(laptop: Laptop) -> None:
    script = """
import atexit, ctypes, time
from meshcron.cli import main

@atexit.register
def print_mode():
    kernel, mode = ctypes.windll.kernel32, ctypes.c_ulong()
    kernel.GetConsoleMode(kernel.GetStdHandle(-11), ctypes.byref(mode))
    print(f"interprets={bool(mode.value & 4)};done")
    time.sleep(60)

main()
"""
    assert "interprets=True" in laptop.interrupt_on_console(["-c", script, "ls"], ";done")[1]


def test_ctrl_c_ends_the_wait_for_a_silent_job_and_the_job_continues(laptop: Laptop, agent: RealAgent) -> None:
    """The output must appear while the job runs."""
    release = laptop.directory / "release"
    agent.add("slow", f"echo Grüße; {until_there(release)}")
    try:
        code, screen = laptop.interrupt_on_console(["-m", "meshcron", "run", "slow", "--wait"], "Grüße")
        assert code == 130
        assert "running" in screen
        assert laptop.interrupt_on_console(["-m", "meshcron", "output", "slow", "-f"], "Grüße")[0] == 130
        assert [execution["status"] for execution in agent.executions("slow")] == ["running"]
    finally:
        release.touch()
