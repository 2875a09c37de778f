"""What `add`, `set` and `edit` print about a saved job: a summary, and the advice of the agent."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping, Sequence

from meshcron import systemd
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen, listed, pairs, terminal_width
from meshcron.cli.base.times import local_zone
from meshcron.cli.jobs.jobs import Job, is_monitor, when_it_runs, where
from meshcron.cli.jobs.shell_paths import data_paths
from meshcron.cli.jobs.typed_schedule import parse_job, shows_local_time, spoken
from meshcron.cli.status.standalone import note_text, notes_of
from meshcron.cli.status.state import paused_job
from meshcron.domain.job_zones import DEFAULT_TIMEZONE
from meshcron.domain.model import (
    DEFAULT_GRACE_US,
    HOST_TAG,
    OS_TAG,
    lowest_count,
    without_counts,
)
from meshcron.domain.tag_words import ALL_MACHINES
from meshcron.errors import InvalidSchedule
from meshcron.formats.api_constants import MANUALLY
from meshcron.runtime.volume import is_on_volume
from meshcron.text import durations, invisible
from meshcron.text.times import NEVER

OPERATORS = frozenset({"&&", "||", "|", "|&", ";", "&", ">", ">>", "<", "<<", "2>", "2>>", "&>", "2>&1", ">&2"})
"""Shell operators. They only take effect if the whole command is one argument."""

CONTAINER_FIELDS = frozenset({"container", "tags", "pipe_to", "timeout", "lock", "concurrency"})
"""The fields whose change is a reason to check the container."""

WITH_HINTS = {"hints": "true"}
"""The query of a write that a user has typed."""


def print_saved(screen: Screen, verb: str, job: Job, holds_from: str = "", *, suggests_options: bool = True) -> None:
    """Print when the stored job runs, in which time zone, and where.

    `holds_from` is the first tick to which a change applies. Ticks that are already armed run unchanged.
    `suggests_options` is false for a job from a file, to which the options of `add` do not apply.
    """
    if is_monitor(job):
        print_monitor(screen, verb, job, screen.line, suggests_options=suggests_options)
        return
    if job.get("parent_jobs") and job["schedule"] == MANUALLY:
        screen.line(f'{verb} job "{job["name"]}": {when_it_runs(job)}')
        screen.line(f"Runs on {_machines(job)}" + (", disabled" if job["disabled"] else ""))
    else:
        option = "--on NAME" if job.get("standalone") else "--one"
        place = _machines(job)
        if place == ALL_MACHINES and suggests_options:
            place += f" (use {option} for a single machine)"
        state = "disabled" if job["disabled"] else f"next {screen.when(job['next'])}"
        since = f"; the change takes effect at {screen.when(holds_from)}" if holds_from not in {"", job["next"]} else ""
        screen.line(f'{verb} job "{job["name"]}": {_when(screen, job, suggests_options=suggests_options)}')
        screen.line(f"Runs on {place}, {state}{since}")
        _print_standalone(screen, job)
    if "pairing" in job:
        screen.hint(job["pairing"])


def _print_standalone(screen: Screen, job: Job) -> None:
    """Confirm which machines have stored a standalone job. The agent's warnings name the others."""
    notes = notes_of(job)
    others = {note["machine"] for note in notes if note["kind"] != "no_report"}
    names = [name for name in job.get("standalone_state", {}).get("machines", ()) if name not in others]
    if names and not job["disabled"] and not paused_job(screen, job):
        starts = "starts it by itself" if len(names) == 1 else "start it by themselves"
        screen.line(f"{job['name']}: {listed(names)} {starts}, even without the cluster")
    for note in notes:
        if note["kind"] in {"waiting", "paused"} and job.get("standalone"):
            screen.line(f"{job['name']}: {note_text(screen, note)}")


def print_monitor(
    screen: Screen, verb: str, job: Job, show: Callable[[str], None], *, suggests_options: bool = True
) -> None:
    """Print with `show` when a stored monitor expects pings."""
    if job["next"] == NEVER:
        show(f'{verb} monitor "{job["name"]}": {"disabled" if job["disabled"] else "no ping is expected"}')
        return
    show(f'{verb} monitor "{job["name"]}": {_when(screen, job, suggests_options=suggests_options)}')
    show(f"Expects the next ping at {screen.when(job['next'])}, with a grace time of {grace(job)}")


def grace(job: Job) -> str:
    """The grace time of a monitor, such as `30m`."""
    return durations.typed_format(durations.microseconds(job["grace"] or "") or DEFAULT_GRACE_US)


def _machines(job: Job) -> str:
    if job.get("on_parent") and job["schedule"] == MANUALLY:
        return f"the machines {where(job)}"
    if job.get("on_parent"):
        return f"{_machines(job | {'on_parent': False})} by its schedule, and after its parent {where(job)}"
    count, tags = lowest_count(job["tags"]), without_counts(job["tags"])
    if container := job.get("container"):
        if HOST_TAG in tags:
            return f"{tags[HOST_TAG]}, in container {container}"
        among = "" if tags in ({}, {OS_TAG: "linux"}) else f" with {pairs(tags)}"
        return f"the machine{among} that has container {container}"
    if HOST_TAG in tags and terminal_width():
        return where(job)
    if not count:
        return f"machines with {pairs(tags)}" if tags else ALL_MACHINES
    machines = "one machine" if count == 1 else f"{count} machines"
    return machines if tags == {OS_TAG: "linux"} else f"{machines} with {pairs(tags)}"  # --one adds that tag


def _when(screen: Screen, job: Job, *, suggests_options: bool) -> str:
    """Describe the schedule. If the user chose no time zone, suggest --tz with the local one."""
    try:
        schedule = parse_job(job)
    except InvalidSchedule:  # a newer agent may support more syntax
        return str(job["schedule"])
    message = spoken(schedule, screen.now_us)
    here = local_zone(os.environ) or "ZONE"
    not_requested = not job["timezone"] and schedule.timezone == DEFAULT_TIMEZONE and "TZ=" not in job["schedule"]
    if suggests_options and not_requested and shows_local_time(schedule, screen.now_us):
        message += f"; for local time add --tz {here}"
    return message


def warn(client: Client, screen: Screen, job: Job, typed: Job, command: Sequence[str]) -> None:
    """Warn of likely mistakes in a stored job. `typed` has the given fields, `command` the arguments after `--`."""
    for text in job.get("warnings", ()):
        if text != invisible.in_name(job["name"]):  # the check of the arguments has printed that
            screen.warning(text)
    _warn_of_operators(screen, job, command)
    if typed.get("pipe_to") and systemd.in_image():
        _warn_of_pipe_in_image(client, screen, job)
    if job.get("container") and typed.keys() & CONTAINER_FIELDS:
        _warn_of_container(client, screen, job)
    for text in job.get("hints", ()):
        screen.hint(text)


def advice_text(advice: Mapping[str, str]) -> str:
    """A piece of advice from the API, with its remedy."""
    return advice["text"] + (f". Try: {advice['remedy']}" if advice["remedy"] else "")


def _warn_of_container(client: Client, screen: Screen, job: Job) -> None:
    """The write does not wait for the machines to list their containers, so that takes another request."""
    try:
        for advice in client.get(url_path("advice", "containers"), {"job": job["name"]}):
            screen.warning(advice_text(advice))
    except Failure as failure:  # the job is saved
        screen.warning(f"cannot check the container: {failure}")


def _warn_of_pipe_in_image(client: Client, screen: Screen, job: Job) -> None:
    """Warn unless the command names paths, and all are on volumes. Only the mounts of this container are known."""
    if without_counts(job["tags"]).get(HOST_TAG) != client.get(url_path(""))["agent"]["name"]:
        return
    problem = "--pipe-to writes inside the agent's container, not on the host"
    paths = data_paths(job["pipe_to"], os.path.expanduser("~"))  # noqa: PTH111 - never raises
    if not paths:
        lost = "Its files are deleted with that container, unless their directory is a volume in compose.yaml"
        screen.warning(f"{problem}. {lost}")
    elif outside := [path for path in paths if not is_on_volume(path)]:
        remedy = "Mount the directory in compose.yaml, at the same path as on the host"
        screen.warning(f"{problem}. Not on a volume, and so deleted with that container: {listed(outside)}. {remedy}")


def _warn_of_operators(screen: Screen, job: Job, command: Sequence[str]) -> None:
    """Warn of `a '&&' b`: arguments are quoted individually, so the operator has no effect."""
    found = [arg for arg in command if arg in OPERATORS] if len(command) > 1 else []
    if found == [";"] and {"-exec", "-execdir", "-ok"} & set(command):  # it belongs to find
        return
    if found:
        whole = " ".join(arg if arg in OPERATORS else shlex.quote(arg) for arg in command)
        suggestion = f"meshcron set {shlex.quote(job['name'])} -- {shlex.quote(whole)}"
        screen.warning(f'"{found[0]}" is passed as a literal argument; quote the whole command. Try: {suggestion}')
