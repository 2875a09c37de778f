"""What `add` and `set` print about a stored job: when and where it runs, and warnings of likely mistakes."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import nearest
from meshcron.cli.base.screen import Screen
from meshcron.cli.base.times import local_zone
from meshcron.cli.jobs.jobs import EVERY_AGENT, LEFT, MANUALLY, Job, when_it_runs, where
from meshcron.cli.jobs.typed_schedule import parse_job, spoken, zone_matters
from meshcron.core.schedule.schedule import DEFAULT_TIMEZONE
from meshcron.domain.model import has_tags, tag_and_count, without_counts
from meshcron.errors import InvalidSchedule

CRONTAB_VARIABLES = {
    "SHELL": ("the command runs in /bin/sh", "meshcron set {job} -- {value} -c {command}"),
    "HOME": ("the command does not start in that folder", "meshcron set {job} --cwd {value}"),
    "CRON_TZ": ("the schedule keeps its time zone", "meshcron set {job} --tz {value}"),
    "LOGNAME": ("it does not change which user runs the command", "meshcron set {job} --user {value}"),
    "MAILTO": ("no mail is sent to that address", "meshcron notify add me {value} --on output --on failure"),
    "RANDOM_DELAY": ("runs start on time", "meshcron set {job} --schedule 'H 3 * * *' (H picks a minute for each job)"),
}
"""Variables that cron obeys and meshcron does not. Each has what happens here, and the command to use instead."""


OPERATORS = frozenset({"&&", "||", "|", "|&", ";", "&", ">", ">>", "<", "<<", "2>", "2>>", "&>", "2>&1", ">&2"})
"""Words that a shell obeys only where the whole command is one text."""

TOLD_BY_AGENT = "no agent has "
"""The start of an agent's warning that the command line replaces with its own, which has a remedy."""


def say_stored(screen: Screen, verb: str, job: Job, holds_from: str = "") -> None:
    """Print when the stored job runs, in which time zone, and where.

    `holds_from` is the first tick to which a change applies. Ticks that are already armed run unchanged.
    """
    if job.get("parent_jobs") and job["schedule"] == MANUALLY:
        screen.line(f'{verb} "{job["name"]}": {when_it_runs(job)}')
        screen.line(f"on {where(job)}" + (", disabled" if job["disabled"] else ""))
        return
    place = where(job) + (" (--one for a single one)" if where(job) == EVERY_AGENT else "")
    state = "disabled" if job["disabled"] else f"next {screen.when(job['next'])}"
    since = f"; applies from {screen.when(holds_from)} on" if holds_from not in {"", job["next"]} else ""
    screen.line(f'{verb} "{job["name"]}": {_when(screen, job)}')
    screen.line(f"on {place}, {state}{since}")


def _when(screen: Screen, job: Job) -> str:
    """The schedule in words. If the user chose no time zone, it names the option for the zone of this terminal."""
    try:
        schedule = parse_job(job)
    except InvalidSchedule:  # an agent of another version knows more
        return str(job["schedule"])
    said = spoken(schedule, screen.now_us)
    here = local_zone(os.environ) or "ZONE"
    unasked = not job["timezone"] and schedule.timezone == DEFAULT_TIMEZONE and "TZ=" not in job["schedule"]
    if unasked and " here" in said and zone_matters(schedule, screen.now_us):
        said += f"; for local time add --tz {here}"
    return said


def warn(client: Client, screen: Screen, job: Job, typed: Job, command: Sequence[str]) -> None:
    """Warn of likely mistakes in a stored job. `typed` has the given fields, `command` the typed words."""
    env: Mapping[str, str] = typed.get("env") or {}
    for text in job.get("warnings", ()):
        if not text.startswith(TOLD_BY_AGENT):
            screen.warning(text)
    _warn_of_operators(screen, job, command)
    if user := typed.get("run_as_user"):
        allow = f'run_as = ["{user}"] in their configuration'
        screen.aside(f'only agents with {allow} run it as "{user}"; on all others it fails')
    for name in sorted(CRONTAB_VARIABLES.keys() & env.keys()):
        effect, remedy = CRONTAB_VARIABLES[name]
        quoted = [shlex.quote(text) for text in (job["name"], env[name], job["command"])]
        try_this = remedy.format(job=quoted[0], value=quoted[1], command=quoted[2])
        screen.warning(f"{name} is a plain variable here: {effect}. Try: {try_this}")
    if r"\%" in job["command"]:
        screen.warning(r"\% is how a crontab writes %. Here the command gets both characters; write % alone")
    if job["tags"]:
        _warn_of_tags(screen, job, client.get(url_path("members")))


def _warn_of_operators(screen: Screen, job: Job, command: Sequence[str]) -> None:
    """Warn of `a '&&' b`: several words are quoted one by one, so no shell obeys an operator among them."""
    found = [word for word in command if word in OPERATORS] if len(command) > 1 else []
    if found == [";"] and {"-exec", "-execdir", "-ok"} & set(command):  # it belongs to find
        return
    if found:
        whole = " ".join(word if word in OPERATORS else shlex.quote(word) for word in command)
        try_this = f"meshcron set {shlex.quote(job['name'])} -- {shlex.quote(whole)}"
        screen.warning(f'"{found[0]}" is a plain word here; quote the whole command. Try: {try_this}')


def _warn_of_tags(screen: Screen, job: Job, members: list[dict[str, Any]]) -> None:
    wanted = without_counts(job["tags"])
    present = [member for member in members if member["Status"] != LEFT]
    if any(has_tags(wanted, member["Tags"], member["facts"]) for member in present):
        return
    known = [
        member["Tags"] | {key: member["facts"].get(key) for key in wanted if key in member["facts"]}
        for member in present
    ]
    there = sorted({f"{key}={value}" for tags in known for key, value in tags.items()})
    missing = [f"{key}={value}" for key, value in wanted.items() if f"{key}={value}" not in there]
    close = nearest(missing[0], there) if missing else ""
    key, wrong = close.partition("=")[0], missing[0].partition("=")[0] if missing else ""
    remedy = f"meshcron set {shlex.quote(job['name'])}" + (
        f" --clear {shlex.quote(f'tag.{wrong}')}" if wrong != key else ""
    )
    count = tag_and_count(job["tags"].get(wrong, ""))[1]
    asked = ", ".join(missing) if missing else f"all of {', '.join(f'{key}={value}' for key, value in wanted.items())}"
    said = f'no agent has {asked}, so "{job["name"]}" will not run; '
    said += f"the agents have {', '.join(there)}" if there else "no agent has any tag"
    screen.warning(
        said + (f". Try: {remedy} --tag {shlex.quote(close)}{f':{count}' if count else ''}" if close else "")
    )
