"""Commands import slow modules, such as the parsers of schedules and YAML, only to use them."""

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


def test_a_type_of_the_status_command_does_not_load_that_command() -> None:
    program = "import sys, meshcron.cli.cluster.tags, meshcron.cli.machine.failover; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "meshcron.cli.cluster.cluster" not in done.stdout.split()
