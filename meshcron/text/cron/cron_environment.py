"""The umask and environment variables that cron sets for a command, in addition to the crontab's own variables."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

UMASK = "022"
"""The umask of cron jobs. Debian's cron inherits it from systemd or init."""

FILES = {
    "debian": ("/etc/environment", "/etc/default/locale"),
    "cronie": ("/etc/environment", "/etc/locale.conf"),
}
"""The environment files that each cron implementation reads.

The later file wins. Debian's /etc/pam.d/cron names both. cronie reads the first through PAM and inherits the locale
from systemd. BusyBox reads none.
"""

UNLIKE_CRON = (
    "a run fails if its exit code is not 0, and receivers are notified",
    "a run that was missed while the machine was off still starts, if it is at most 1 hour late (--start-deadline)",
    "without a PATH in the crontab, PATH has /usr/local before /usr/bin and /bin",
    "USER is always set",
    "if the home directory is missing, the command starts in /",
    "a job of the agent's own user has the supplementary groups of the agent",
    "limits.conf and pam_env.conf in /etc/security do not apply",
)
"""The differences from cron that apply to every imported job, as shown to the user."""

_ASSIGNMENT = re.compile(r"[ \t]*(?:export )?(\w+)(?:=(.*))?", re.ASCII)
_QUOTED = re.compile(r"""["'](.*?)["']?""")
_SETS_UMASK = re.compile(r"\bumask\s+\w")


def variables(texts: Iterable[str]) -> dict[str, str]:
    """Parse files such as /etc/environment the way pam_env of Linux-PAM 1.5 does.

    This is not shell syntax: $NAME is not expanded, # starts a comment even in quotes, and a bare name unsets the
    variable.
    """
    found: dict[str, str] = {}
    for text in texts:
        for line in filter(None, map(_ASSIGNMENT.fullmatch, _lines(text))):
            name, value = line.groups()
            if value is None:
                found.pop(name, None)
            else:
                found[name] = quoted[1] if (quoted := _QUOTED.fullmatch(value)) else value
    return found


def _lines(text: str) -> Iterator[str]:
    """Yield the lines without comments. A line that ends with a backslash is joined with the next one."""
    parts: list[str] = []
    for line in text.split("\n"):
        code, comment, _ = line.partition("#")
        if not (stripped := code.rstrip(" \t")):
            continue
        if not comment and stripped.endswith("\\"):
            parts.append(stripped[:-1])
        else:
            yield "".join([*parts, code])
            parts = []


def lacks_umask(umask: str, command: str) -> bool:
    """Whether a job sets no umask, neither in its field nor in its command. Older versions imported such jobs."""
    return not umask and not _SETS_UMASK.search(command)
