"""Finds the crontabs of this machine, and of all machines of the cluster, and writes one back."""

from __future__ import annotations

import base64
import binascii
import getpass
import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import click
from msgspec import Struct

from meshcron.cli.client import OVER, RETRY_SECONDS, Client, url_path
from meshcron.cli.failures import JOB_FAILED, NOT_FOUND, USAGE, Failure
from meshcron.cli.screen import clean
from meshcron.cli.times import LOCALTIME, local_zone
from meshcron.files import SAVE_AS_UTF_8, saved_text

CRONTAB_FILE = "/etc/crontab"
CRON_D = "/etc/cron.d"
SPOOLS = ("/var/spool/cron/crontabs", "/var/spool/cron", "/var/spool/cron/tabs")
"""Where the crontabs of users lie, each under the name of its user: on Debian, on Fedora, on SUSE."""

CRON_D_NAME = re.compile(r"[A-Za-z0-9_-]+")
"""The files in /etc/cron.d that cron reads."""

PRINT_ALL = f"""\
zone=$(readlink -f /etc/localtime)
if [ -x /usr/sbin/cron ] || ! command -v crond >/dev/null; then cron=debian; else cron=cronie; fi
echo "@ ${{zone##*/zoneinfo/}} $cron"
for file in {CRONTAB_FILE} {CRON_D}/* {" ".join(f"{folder}/*" for folder in SPOOLS)}; do
    [ -f "$file" ] && echo "$file $(base64 <"$file" | tr -d '\\n')"
done
true
"""
"""A command that prints all crontabs of a machine, for `_printed`."""


class Crontab(Struct, frozen=True, kw_only=True):
    """A crontab, and what cron knows besides."""

    place: str
    """Its file, or `crontab -l` for that of a user."""
    text: str
    user: str
    """The user whose crontab it is; "" = a system crontab, whose lines name the user."""
    agent: str
    timezone: str
    cron: str
    """debian or cronie."""


def on_this_machine(file: str | None, user: str | None, *, system: bool, agent: str, zone: str) -> list[Crontab]:
    """The crontabs that were asked for. Raises Failure."""
    own = getpass.getuser()
    cron = "debian" if Path("/usr/sbin/cron").exists() or not shutil.which("crond") else "cronie"

    def found(place: str, text: str, whose: str) -> Crontab:
        zone_here = zone or local_zone({}, LOCALTIME)
        return Crontab(place=place, text=text, user=whose, agent=agent, timezone=zone_here, cron=cron)

    if file:
        place = str(Path(file).resolve())
        in_system = system or (not user and (place == CRONTAB_FILE or place.startswith(f"{CRON_D}/")))
        return [found(file, file_text(Path(file)), "" if in_system else user or own)]
    if system:
        files = [Path(CRONTAB_FILE), *sorted(Path(CRON_D).glob("*"))]
        read = [each for each in files if each.is_file() and CRON_D_NAME.fullmatch(each.name)]
        return [found(str(each), file_text(each), "") for each in read]
    words = ["crontab", "-l", *(["-u", user] if user and user != own else [])]
    place = shlex.join(words)
    try:
        listed = subprocess.run(words, capture_output=True, check=False)
    except FileNotFoundError:
        raise Failure("there is no cron on this machine. Name a file, or say --system", NOT_FOUND) from None
    if listed.returncode:
        raise Failure(f"{place}: {listed.stderr.decode(errors='replace').strip() or 'it failed'}", NOT_FOUND)
    return [found(place, _decoded(place, listed.stdout), user or own)]


def file_text(path: Path) -> str:
    """The text of a file as somebody saved it. Raises Failure."""
    try:
        return _decoded(str(path), path.read_bytes())
    except OSError as error:
        raise Failure(f"{path}: {error.strerror}", NOT_FOUND) from None


def _decoded(place: str, data: bytes) -> str:
    try:
        return saved_text(data).replace("\r\n", "\n")
    except ValueError as error:
        raise Failure(f"{place} {error}; {SAVE_AS_UTF_8}", USAGE) from None


def write_back(one: Crontab, text: str) -> None:
    """Put a new text in the place of a crontab, with the same owner and mode. Raises Failure."""
    if one.place.startswith("crontab "):
        words = ["crontab", *(["-u", one.user] if one.user != getpass.getuser() else []), "-"]
        done = subprocess.run(words, input=text.encode(), capture_output=True, check=False)
        if done.returncode:
            raise Failure(f"{shlex.join(words)}: {done.stderr.decode(errors='replace').strip()}", JOB_FAILED)
        return
    path = Path(one.place)
    beside = path.with_name(f".{path.name}.meshcron")  # cron reads no file with a dot
    try:
        beside.write_text(text, encoding="utf-8")
        shutil.copymode(path, beside)
        about = path.stat()
        os.chown(beside, about.st_uid, about.st_gid)
        beside.replace(path)
    except OSError as error:
        beside.unlink(missing_ok=True)
        raise Failure(f"{path}: {error.strerror}; the crontab is as it was", JOB_FAILED) from None


def on_all_machines(client: Client) -> list[Crontab]:
    """The crontabs of every agent, with a warning for each that cannot be asked. The agents print them in a run. An
    agent that is not root prints only what its user may read."""
    answer = client.call("POST", url_path("exec"), body={"command": PRINT_ALL, "all": True})
    job, run_id = answer.value["name"], answer.headers.get("X-Meshcron-Run", "")
    while True:
        run = client.call("GET", url_path("runs", run_id))
        if run.headers.get(OVER) == "true":
            break
        time.sleep(RETRY_SECONDS)
    found: list[Crontab] = []
    for execution in run.value:
        if execution["status"] != "success":
            said = f"{execution['node_name']} is left out: {execution['status']}: {execution['reason']}"
            click.echo(click.style(f"warning: {clean(said)}", fg="red"), err=True)
            continue
        printed = b"".join(client.output(job, execution["id"])).decode("utf-8", "replace")
        found += _printed(printed, execution["node_name"])
    return found


def _printed(text: str, agent: str) -> Iterator[Crontab]:
    """The crontabs that PRINT_ALL has printed."""
    zone, cron = "", "debian"
    for line in text.splitlines():
        place, _, rest = line.rpartition(" ")
        if line.startswith("@ "):
            zone, cron = place.removeprefix("@ "), rest
            continue
        path = Path(place)
        if str(path.parent) == CRON_D and not CRON_D_NAME.fullmatch(path.name):
            continue
        try:
            content = _decoded(f"{agent}: {place}", base64.b64decode(rest, validate=True))
        except binascii.Error:
            raise Failure(f"{agent}: its crontabs were not printed whole", JOB_FAILED) from None
        whose = "" if str(path.parent) in {"/etc", CRON_D} else path.name
        yield Crontab(place=place, text=content, user=whose, agent=agent, timezone=zone, cron=cron)
