"""The code blocks of docs/fleet.md and docs/remote-api.md, and the programs that they need."""

import re

from tests.systemd import layers


def blocks(title, language="bash"):
    """The code blocks of a section. A shell block stops at its first error."""
    pages = "".join((layers.CHECKOUT / "docs" / page).read_text() for page in ("fleet.md", "remote-api.md"))
    section = pages.split(f"\n## {title}\n")[1].split("\n## ")[0]
    found = re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    return [f"set -e\n{block}" if language == "bash" else block for block in found]


def write(machine, path, text, mode="644"):
    machine.run(f"install -D -m {mode} /dev/stdin {path}", stdin=text)


def ansible_and_haproxy():
    return layers.with_packages("fleet", ("ansible-core", "haproxy"))
