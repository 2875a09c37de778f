"""The command line as a client on Windows and macOS, imitated by hiding what they lack (`other_system.py`).

`test_windows.py` adds the streams and the shell of Windows.
"""

from __future__ import annotations

import errno
import subprocess
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from meshcron.cli import EAGER_COMMANDS
from meshcron.cli.base import client, groups, local, times, windows
from meshcron.cli.base.failures import Failure
from meshcron.cli.root import root
from tests import time32
from tests.integration.agent.real_agent import RealAgent, environment
from tests.integration.cli import client_commands
from tests.integration.cli.client_commands import LINUX_COMMANDS, PROGRAM, SESSION, RunProgram
from tests.integration.cli.other_system import reduced
from tests.ports import HERE, free_ports
from tests.systemd import layers
from tests.unit.cli.command_tree import leaves

YEAR_3001 = 32_535_216_000

USES_OF_LINUX = [
    "import sys; assert sys.platform == 'linux'",
    "import os; os.geteuid()",
    "from os import geteuid; geteuid()",
    "import pwd; pwd.getpwnam",
    "from pwd import getpwnam; getpwnam",
]


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data")
    real.start()
    yield real
    real.stop()


def on_platform(platform: str, directory: Path, **variables: str) -> RunProgram:
    def run_program(commands: str) -> str:
        args, env = [sys.executable, PROGRAM, platform], environment(**variables)
        return subprocess.run(
            args, input=commands, stdout=subprocess.PIPE, text=True, env=env, cwd=directory, check=True, timeout=120
        ).stdout

    return run_program


@pytest.mark.parametrize("platform", ["win32", "darwin"])
def test_each_command_works_or_says_that_it_needs_linux(platform: str, agent: RealAgent, tmp_path: Path) -> None:
    client_commands.write_files(tmp_path, agent)
    run_program = on_platform(platform, tmp_path, MESHCRON_URL=agent.url, MESHCRON_TOKEN=agent.token)
    assert client_commands.unexpected_results(run_program, agent) == []


def test_the_commands_for_linux_work_with_lazy_imports(agent: RealAgent, tmp_path: Path) -> None:
    """Most tests call commands in their own process, where imports are eager. The test above runs the others."""
    cases = (
        ("config set slots 3", 0, "slots"),
        ("config get slots", 0, "3"),
        ("config list", 0, "slots"),
        ("config unset slots", 0, "slots"),
        ("doctor", 0, "clock"),
        ("key show", 0, "fingerprint"),
        ("certificate", 3, "no certificate"),
        ("crontab -l -e", 2, "use one of"),  # any other use would need cron
        ("import crontab crontab --dry-run", 0, "collect"),
        ("import ofelia --tz Nowhere", 2, "Nowhere"),
        ("ui --unshare", 0, "not shared"),
        ("service stop --help", 0, "Stop"),  # the command itself would stop this machine's service
        ("leave", 2, "last machine"),
    )
    assert [name for name in LINUX_COMMANDS if name not in EAGER_COMMANDS and f"('{name}" not in str(cases)] == []
    (tmp_path / "meshcron.toml").touch()
    (tmp_path / "crontab").write_text("0 4 * * * collect\n")
    variables = {"MESHCRON_DATA_DIR": str(agent.directory), "MESHCRON_CONFIG": str(tmp_path / "meshcron.toml")}
    assert client_commands.mismatches(on_platform("native", tmp_path, **variables), agent, cases) == []


def test_the_session_and_the_refusals_cover_every_command() -> None:
    """A new command must be added to one of the two lists."""
    lines = [f"{line} " for line, _, _ in SESSION]
    refused = tuple(f"{command} " for command in LINUX_COMMANDS)
    client_paths = [f"{path} " for path, _ in leaves(root) if not f"{path} ".startswith(refused)]
    assert [path for path in client_paths if not any(line.startswith(path) for line in lines)] == []


@pytest.mark.parametrize("platform", ["win32", "darwin"])
def test_a_missing_url_or_token_gets_a_remedy_that_works_without_a_local_agent(
    platform: str, agent: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    default_url, wrong_url = (f"http://{HERE}:{port}" for port in free_ports([HERE], 2))
    monkeypatch.setattr(local, "URL_DEFAULT", default_url)
    for module in (local, client):
        monkeypatch.setattr(module, "sys", reduced(sys, [], platform=platform))
    for variables, code, text in (
        ({}, 4, f"{default_url}; set MESHCRON_URL to the address of an agent"),
        ({"MESHCRON_URL": wrong_url}, 4, f"{wrong_url}; check the host and the port"),
        ({"MESHCRON_URL": agent.url}, 5, "requires a token; set MESHCRON_TOKEN"),
        ({"MESHCRON_URL": agent.url, "MESHCRON_TOKEN": "wrong"}, 5, "rejected the token; set MESHCRON_TOKEN"),
    ):
        result = CliRunner().invoke(root, ["ls"], env=variables)
        assert (result.exit_code, text in result.stderr) == (code, True), result.stderr


@pytest.mark.parametrize("mode", ["normal", "all"])
def test_the_imitation_holds_for_eager_and_lazy_imports(mode: str) -> None:
    """Otherwise the commands would pass the tests of other systems as they run on Linux."""
    script = f"""
import contextlib, os, pwd, sys
from tests.integration.cli.other_system import imitate

imitate("win32")
sys.set_lazy_imports({mode!r})
for source in {USES_OF_LINUX!r}:
    with contextlib.suppress(AssertionError, AttributeError, ImportError):
        exec(source, {{"__name__": "meshcron.example"}})
        print(source)
"""
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, cwd=layers.CHECKOUT, check=True, timeout=120)
    assert done.stdout == ""


def test_shell_completion_on_a_mac_lists_the_refused_commands_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "sys", reduced(sys, [], platform="darwin"))
    items = ShellComplete(root, {}, "meshcron", "_MESHCRON_COMPLETE").get_completions([], "u")
    assert {item.value: item.help == "Works only on Linux." for item in items} == {
        "ui": False,
        "uninstall": True,
        "up": True,
    }


@pytest.mark.parametrize(
    ("args", "suggestion"),
    [
        (["add", "a", "'0", "3", "*", "*", "*'", "--", "true"], '"0 3 * * *"'),
        (["add", "a", "'@daily'", "--", "true"], '"@daily"'),
        (["exec", "--", "'df", "-h'"], '"df -h"'),
    ],
)
def test_single_quotes_that_cmd_exe_has_kept_are_refused(args: list[str], suggestion: str) -> None:
    with pytest.raises(Failure) as refusal:
        windows.refuse_single_quotes(args)
    assert str(refusal.value).endswith(f"Try: {suggestion}")


@pytest.mark.parametrize("args", [["echo 'a b'"], ["'/my dir/run' now", "'b'"], ["'tis", "true"], ["it's", "James'"]])
def test_other_single_quotes_are_accepted(args: list[str]) -> None:
    windows.refuse_single_quotes(["exec", "--", *args])


@pytest.mark.parametrize("day", ["1969-12-31", "9999-12-30"])
def test_local_times_work_where_windows_cannot_convert_them(day: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_as_windows(unix_seconds: float) -> None:
        if not 0 <= unix_seconds < YEAR_3001:
            raise OSError(errno.EINVAL, "Invalid argument")

    time32.limit_time_to_32_bits(monkeypatch)
    monkeypatch.setattr(time32, "_check", check_as_windows)
    instant_us = int(datetime.fromisoformat(day).timestamp()) * 10**6
    assert times.absolute(instant_us, utc=False) == f"{day} 00:00:00"
    assert times.instant("--until", day, 0) == times.iso(instant_us)


@pytest.mark.named
@pytest.mark.parametrize("platform", ["win_amd64", "macosx_14_0_arm64", "macosx_14_0_x86_64"])
def test_the_dependencies_have_wheels(platform: str, tmp_path: Path) -> None:
    """pip needs no compiler there. zeroconf has no wheel for Intel Macs, but its compiled part is optional."""
    is_intel_mac = platform.endswith("x86_64")
    wanted = [line for line in layers.requirements() if not (is_intel_mac and line.startswith("zeroconf"))]
    options = ["--dry-run", "--quiet", "--only-binary", ":all:", "--platform", platform]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, "--target", tmp_path, *wanted], check=True)
