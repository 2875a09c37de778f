"""Runs a command as a visitor would: `as_visitor.py USER DIRECTORY COMMAND...`, called by root.

The PATH has only the programs of a minimal Debian, its Python, git, and the Python that runs this script. Of root's
environment, the command gets the settings that pip needs to reach its index, and those of the tests. DIRECTORY receives
the links to the programs, and copies of the files that these settings name, because the originals may be readable only
by root.
"""

from __future__ import annotations

import ast
import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

INSTALLED = {"git", "openssl", "python3", "python3-minimal"}
"""The packages that a visitor has besides those of the priority `required`."""

PIP_KEYS = "index-url extra-index-url no-index find-links trusted-host cert client-cert proxy default-timeout".split()

NETWORK_VARIABLES = """
    SSL_CERT_FILE SSL_CERT_DIR REQUESTS_CA_BUNDLE CURL_CA_BUNDLE
    http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY
""".split()

TEST_VARIABLES = ("LC_ALL", "MESHCRON_SEEDS", "PYTEST_ADDOPTS", "REPORTS")


def lines_of(*command: str | Path) -> list[str]:
    """The output of a command that must succeed."""
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()


def link_programs(directory: Path) -> None:
    """Fill a directory with links to the programs that a visitor has."""
    listed = lines_of("dpkg-query", "--show", "--showformat", "${binary:Package} ${Priority}\n")
    packages = [name for name, *priority in map(str.split, listed) if priority == ["required"] or name in INSTALLED]
    files = map(Path, [*lines_of("dpkg-query", "--listfiles", *packages), "/usr/bin/awk"])  # awk is an alternative
    directory.mkdir()
    for name, program in {file.name: file for file in files if str(file.parent) in {"/bin", "/usr/bin"}}.items():
        (directory / name).symlink_to(program)
    (directory / "python{}.{}".format(*sys.version_info)).symlink_to(sys.executable)


def pip_variables() -> dict[str, str]:
    """Root's settings of pip, from its files and its environment, as variables."""
    settings = dict(line.split("=", 1) for line in lines_of(sys.executable, "-m", "pip", "config", "list"))
    return {
        f"PIP_{key.upper().replace('-', '_')}": ast.literal_eval(settings[f"{section}.{key}"])
        for section in ("global", "install", ":env:")  # each overrides the previous one
        for key in PIP_KEYS
        if f"{section}.{key}" in settings
    }


def network_variables(directory: Path, user: pwd.struct_passwd) -> dict[str, str]:
    """The settings for downloads. Those that name a file name the user's copy instead."""
    variables = pip_variables() | {name: os.environ[name] for name in NETWORK_VARIABLES if name in os.environ}
    for name, value in variables.items():
        if value.startswith("/") and Path(value).is_file():
            copy = directory / name
            copy.touch(mode=0o600)
            shutil.copyfile(value, copy)
            os.chown(copy, user.pw_uid, user.pw_gid)
            variables[name] = str(copy)
    return variables


def main(name: str, directory: Path, command: list[str]) -> None:
    """Replace this process with the command."""
    user, programs = pwd.getpwnam(name), directory / "bin"
    if not programs.exists():
        link_programs(programs)
    variables = {"HOME": user.pw_dir, "USER": name, "LOGNAME": name, "SHELL": user.pw_shell, "PATH": str(programs)}
    variables |= {name: os.environ[name] for name in TEST_VARIABLES if name in os.environ}
    variables |= network_variables(directory, user)
    setpriv = ["setpriv", "--reuid", str(user.pw_uid), "--regid", str(user.pw_gid), "--init-groups"]
    os.execve("/usr/bin/setpriv", [*setpriv, *command], variables)  # noqa: S606 - no shell is wanted


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])
