"""Finds the machine's full name in /etc/hosts.

DNS is not asked: it could delay the start, and whoever controls it could choose a name that the API then trusts.
"""

from __future__ import annotations

from pathlib import Path

HOSTS_FILE = Path("/etc/hosts")


def full_names(host_name: str) -> set[str]:
    """Return the full names on the lines that list `host_name`, in lower case. An unreadable file has none."""
    try:
        text = HOSTS_FILE.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return set()
    own_name = host_name.lower()
    found: set[str] = set()
    for line in text.lower().splitlines():
        fields = line.partition("#")[0].split()
        names = fields[1:]  # after the address
        if own_name not in names:
            continue
        # "127.0.1.1 web1.example.org web1": the first name is what `hostname -f` prints.
        found.add(names[0])
        # "127.0.1.1 web1 web1.example.org" is common too. Any other alias may belong to another service.
        found.update(name for name in names if name.startswith(f"{own_name}."))
    return found
