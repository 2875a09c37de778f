"""Recognizes the passwords among the variables of an imported job, in its environment and in its command."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping

VALUE_CHARS_MIN = 4
"""A shorter secret appears in many texts by chance, so it cannot be masked in the output of jobs."""

HIDDEN = "***"

ENDINGS = ("PASS", "PASSWD", "PASSWORD", "PASSPHRASE", "PWD", "SECRET", "TOKEN", "KEY")
"""How the name of a variable with a password ends, in any case. Stored marks of crontab lines depend on these rules."""

RESERVED = "MESHCRON_"
"""A command may assign such a variable, but no secret has such a name."""

_SECRET_NAME = re.compile(rf"(?!{RESERVED})[A-Za-z_][A-Za-z0-9_]*")

_PATH = re.compile(r"(?:~|\.\.?|\$HOME)?/[\w./@ -]*")
_RANDOM_BASE64 = re.compile(r"(?=.*[A-Z])[A-Za-z0-9/]{20,}")
"""One in 64 keys begins with a slash. A path that is mistaken for a key still works as a secret."""

_FLAGS = frozenset({"true", "false"})
"""As in BYPASS=true. As a secret, the word would be masked wherever the job prints it."""

_URL_PASSWORD = re.compile(r"(://[^\s/:@]*:)[^\s/]+(?=@)")

_WORD = re.compile(r"""(?:'[^']*'|"(?:\\.|[^"\\])*+"|\\.|[^\s;&|()<>'"\\])++""", re.DOTALL)
_ASSIGNMENT = re.compile(r"""([A-Za-z_][A-Za-z0-9_]*)=((?:'[^']*'|"[^"$`\\]*"|\\.|[^'"$`\\~]|(?<![=:])~)++)""")
"""A word of a shell command that assigns a value in which the shell expands nothing."""

_AFTER_NAME = re.compile(rf"""((?:{"|".join(ENDINGS)})["']?\s*=).*""", re.IGNORECASE | re.DOTALL)


def is_secret(name: str, value: str) -> bool:
    """Whether a variable has a password, judging by its name, or because it is a URL with one."""
    is_path = _PATH.fullmatch(value) and not _RANDOM_BASE64.fullmatch(value)
    is_named = name.upper().endswith(ENDINGS) and len(value.strip()) >= VALUE_CHARS_MIN
    return (is_named and not is_path and value.lower() not in _FLAGS) or bool(_URL_PASSWORD.search(value))


def split(env: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """The ordinary variables, and the secret ones. An invalid name counts as ordinary, so that its job is refused."""
    secret = {name: value for name, value in env.items() if _SECRET_NAME.fullmatch(name) and is_secret(name, value)}
    return {name: value for name, value in env.items() if name not in secret}, secret


def replace_assigned(command: str, text_for: Callable[[str, str], str]) -> str:
    """Replace each password that a shell command assigns, as in PGPASSWORD=x. `text_for` gets its name and value."""

    def replaced(word: re.Match[str]) -> str:
        found = _ASSIGNMENT.fullmatch(word[0])
        if found and is_secret(found[1], value := "".join(shlex.split(found[2]))):
            return f"{found[1]}={text_for(found[1], value)}"
        return word[0]

    return _WORD.sub(replaced, command) if "=" in command else command


def assigned(command: str) -> list[tuple[str, str]]:
    """The names and values that `replace_assigned` finds."""
    found: list[tuple[str, str]] = []

    def note(name: str, value: str) -> str:
        found.append((name, value))
        return ""

    replace_assigned(command, note)
    return found


def exports(secret_names: Mapping[str, str]) -> str:
    """The start of a shell command that sets each variable whose secret has another name."""
    return "".join(f'export {name}="${secret}"; ' for name, secret in secret_names.items() if secret != name)


def explanation(variable: str, secret: str) -> str:
    """What the plan of an import says about a password."""
    return f"{variable} becomes the secret {secret}" + (
        "" if secret == variable else ", which the command assigns to it"
    )


def hidden(line: str) -> str:
    """A line of a crontab for display. It may be invalid, so all that follows the name of a password is left out."""
    return _URL_PASSWORD.sub(rf"\1{HIDDEN}", _AFTER_NAME.sub(rf"\1{HIDDEN}", line))
