"""Commands import the parsers of schedules and YAML only to parse something. Each takes a fifth of a command's time."""

from __future__ import annotations

import subprocess
import sys

LOAD_COMMANDS = """
import sys, click
from meshcron.cli.root import root

for name in sys.argv[1:]:
    assert root.get_command(click.Context(root), name)
print(*sys.modules)
"""


def test_loading_a_command_imports_no_parser() -> None:
    commands = "add", "set", "monitor", "exec", "notify", "changes", "apply", "export", "edit", "import"
    done = subprocess.run([sys.executable, "-c", LOAD_COMMANDS, *commands], capture_output=True, text=True, check=True)
    assert {"croniter", "yaml"} & set(done.stdout.split()) == set()
