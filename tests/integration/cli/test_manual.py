"""The commands that the README and the manual show are valid, and work on a real agent."""

from __future__ import annotations

import os
import re
import shlex
from itertools import pairwise

import click
import pytest

from meshcron.cli.root import COMMANDS, root
from meshcron.runtime.containers.engine import ENGINES
from tests.fake_engine import fake_engine
from tests.integration.agent.real_agent import ROOT, RealAgent, meshcron

PAGES = ["README.md", *(str(page.relative_to(ROOT)) for page in sorted((ROOT / "docs").rglob("*.md")))]

NEED_A_CLUSTER = {"README.md", "docs/home.md", "docs/lab.md"}
"""mesh/test_cluster_scripts.py, systemd/test_home.py and netns/test_lab.py run the commands of these pages."""

START = r"(?m)^(?:\.venv/bin/|root@\w+:~# )?meshcron "
"""The beginning of a command line, with or without a prompt."""

PARSED_ONLY = {"up", "recover", "leave", "import", "notify", "edit", "ui", "backup", "doctor", "wake"}
"""Commands that are parsed but not run here, because they change this machine, or need a stopped agent, another machine
or a person. They have their own tests."""
PARSED_ONLY |= {name for name, entry in COMMANDS.items() if entry.place.startswith("machine.")}
"""These change this machine, or need a stopped agent, another machine or a person. Here they are only parsed; they have
tests of their own."""


def commands(page):
    """Yields the arguments of each meshcron command in the code blocks of a page, and the file that its output is
    redirected to."""
    for block in re.findall(r"^```\w*\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL):
        for line in re.findall(rf"{START}((?:.* '\n[^']*')?.*)", block.replace("\\\n", "")):
            args = shlex.split(line, comments=True)
            end = next((at for at, arg in enumerate(args) if arg.startswith(">")), len(args))
            yield args[:end], args[-1].rpartition("/")[2] if args[end:] else ""


@pytest.mark.parametrize("page", PAGES)
def test_every_documented_command_and_option_exists(page):
    """Click's parser accepts each meshcron command line in the README and the manual."""
    for args, _ in commands(page):
        command = root
        while isinstance(command, click.Group) and args and not args[0].startswith("-"):
            command = command.get_command(click.Context(command), args.pop(0))
            assert command is not None
        command.make_parser(click.Context(command)).parse_args(args)


@pytest.mark.slow
@pytest.mark.parametrize("page", [page for page in PAGES if any(commands(page)) and page not in NEED_A_CLUSTER])
def test_the_example_commands_on_each_documentation_page_succeed(page, tmp_path, monkeypatch):
    """The test runs the `meshcron` commands of a page from top to bottom, against a real agent. The commands and URLs
    of the example jobs are replaced by harmless ones."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "holidays.ics").write_text("2030-12-25\n")
    machine = "laptop" if page == "docs/standalone-jobs.md" else "web1"  # `--local` needs the job's own machine
    agent = RealAgent(tmp_path / "data", "--name", machine, "--tag", "role=db")
    for engine in ENGINES:
        fake_engine(tmp_path / engine, {"db": {}})
    agent.start(PATH=f"{tmp_path}:{os.environ['PATH']}")
    in_containers = {args[1] for args, _ in commands(page) if "--container" in args}
    try:
        for args, file in commands(page):
            if args[0] in PARSED_ONLY or args[:2] == ["members", "rm"] or (args[0] == "exec" and "--reboots" in args):
                continue
            if args[0] == "run" and args[1] in in_containers:
                continue  # the fake engine runs nothing. systemd/test_recipes.py runs these jobs
            for option, name in pairwise(args):
                if option in ("--job", "--parent") and name not in agent.jobs():
                    agent.add(name)
                if option == "--notify":
                    meshcron("notify", "add", name, f"{agent.url}/health", MESHCRON_DATA_DIR=str(agent.directory))
            if args[0] == "set" and args[1] not in agent.jobs():
                agent.add(args[1])
            if args[0] == "export":
                agent.add("exported")
            harmless = [*args[: args.index("--") + 1], "true"] if "--" in args else args
            if "--http" in harmless:
                harmless[harmless.index("--http") + 1] = f"{agent.url}/health"
            result = meshcron(*harmless, stdin="a secret", MESHCRON_DATA_DIR=str(agent.directory))
            assert result.returncode == 0, result
            if file:
                (tmp_path / file).write_text(result.stdout)
    finally:
        agent.stop()
