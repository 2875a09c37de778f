"""Converts a job to form values, and form values to a body for the API. Does no I/O.

The form shows only a part of a job. Only changed fields are written, so the rest of the job stays as it is.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from zlib import crc32

from meshcron.api.schema import http_jobs
from meshcron.api.schema.bodies import JsonObject, printable
from meshcron.domain.model import Job, on_one_agent, tag_and_count
from meshcron.errors import InvalidRequest
from meshcron.text.durations import go_format
from meshcron.web.widgets.where import HOST, SYSTEM

Texts = dict[str, str]
"""The values of the form, by field name."""

ALL, ONE, ONLY = "all", "one", "="
"""Where a job runs: on every agent that fits, on one of them, or only on the one whose name follows."""

REQUEST = ("url", "method", "headers", "body", "expectCode", "expectBody")
"""The fields of an http job, named like the members of `executor_config`."""

NAMES = (
    *("executor", *REQUEST),
    *("name", "command", "schedule", "timezone", "on", "tags", "run_as_user", "timeout", "retries"),
    *("retry_delay", "concurrency", "catch_up", "start_deadline", "parent_jobs", "when", "env", "cwd", "payload"),
    *("secrets", "displayname", "owner", "runs", "days", "lock", "blackout", "skip", "weeks", "jitter", "notify"),
    "umask",
)
"""The fields of the form."""

TIMES_OFF = ("blackout", "skip", "weeks", "jitter")
"""The fields that `times_off` reads."""

PLACE = ("on", "tags")
"""The two fields that together give the job's `tags`."""

_LINE_END = re.compile(r"\r\n?")
_ZERO_PARTS = re.compile(r"(?<=[hm])(0m)?0s$")
_SAME_NAME = MappingProxyType({"parent_job": "parent_jobs"})


def shown(job: Job) -> Texts:
    """A job as the texts of the form."""
    on, tags = _place(job.tags)
    texts = {
        "name": job.name,
        "command": job.command,
        "schedule": job.schedule,
        "timezone": job.timezone,
        "on": on,
        "tags": tags,
        "run_as_user": job.run_as_user,
        "timeout": _duration(job.timeout_us),
        "retries": str(job.retries),
        "retry_delay": _duration(job.retry_delay_us),
        "concurrency": job.concurrency,
        "catch_up": job.catch_up,
        "start_deadline": _duration(job.start_deadline_us),
        "parent_jobs": ", ".join(job.parent_jobs),
        "when": job.when,
        "env": "\n".join(f"{key}={value}" for key, value in _on_a_line(job.env)),
        "secrets": ", ".join(f"{key}:file" if form == "file" else key for key, form in (job.secrets or {}).items()),
        "cwd": job.cwd,
        "payload": job.payload,
        "displayname": job.displayname,
        "owner": job.owner,
        "runs": str(job.history.runs),
        "days": str(job.history.days),
        "lock": job.lock,
        "blackout": "\n".join(job.blackout),
        "skip": ", ".join(job.skip),
        "weeks": str(job.weeks or ""),
        "jitter": _duration(job.jitter),
        "notify": ", ".join((job.notify and job.notify.to) or ()),
        "umask": job.umask,
    }
    return typed(texts | _shown_request(job))


def _shown_request(job: Job) -> Texts:
    config = (job.executor_config or {}) if job.executor == "http" else {}
    texts = {key: config.get(key, "") for key in REQUEST}
    return texts | {"executor": job.executor, "headers": "\n".join(json.loads(texts["headers"] or "[]"))}


def typed(form: Mapping[str, str]) -> Texts:
    """Normalizes the values of a form. The browser's CR LF becomes LF, and a missing field becomes ""."""
    texts = {key: _LINE_END.sub("\n", form.get(key, "")) for key in NAMES}
    return {key: text if key in {"payload", "body"} else text.strip() for key, text in texts.items()}


def body(texts: Texts, stored: Job, systems: Iterable[str]) -> JsonObject:
    """The user's changes as a PATCH body. `systems`: the operating systems of the agents. Raises InvalidRequest."""
    before = shown(stored)
    changed = {key: text or None for key, text in texts.items() if text != before[key]}
    converted = {"name", "runs", "days", *PLACE, *REQUEST}
    made: JsonObject = {key: text for key, text in changed.items() if key not in converted}
    if texts["executor"] == "http":  # the form hides the fields of the other executor, so they do not count
        made["command"] = ""
        if request := {key: changed[key] for key in REQUEST if key in changed}:
            made["executor_config"] = request
    elif stored.executor == "http":
        made["executor_config"] = dict.fromkeys(http_jobs.KEYS)
    if changed.keys() & set(PLACE):
        made["tags"] = dict.fromkeys(stored.tags or ()) | wanted_tags(texts, systems)
    if "env" in changed:
        made["env"] = {key: None for key, _ in _on_a_line(stored.env)} | variables(texts["env"])
    if "secrets" in changed:
        made["secrets"] = dict.fromkeys(stored.secrets or ()) | secret_forms(texts["secrets"])
    made |= {key: value for key, value in times_off(texts).items() if key in changed}
    if "retries" in changed:
        made["retries"] = _number(changed["retries"])
    if names := changed.get("parent_jobs"):
        made["parent_jobs"] = _names(names)
    if "notify" in changed:
        made["notify"] = {"to": _names(changed["notify"] or "") or None}
    if kept := {key: _number(changed[key]) for key in ("runs", "days") if key in changed}:
        made["history"] = kept
    if "schedule" in changed:
        made["crontab_days"] = True  # users expect a typed schedule to work as in cron
    return made


def times_off(texts: Texts) -> JsonObject:
    """The fields that skip or shift scheduled runs, as the API takes them; None = not set."""
    return {
        "blackout": [line.strip() for line in texts["blackout"].splitlines() if line.strip()] or None,
        "skip": _names(texts["skip"]) or None,
        "weeks": _number(texts["weeks"]) or None,
        "jitter": texts["jitter"] or None,
    }


def _names(text: str) -> list[str]:
    return [name for name in re.split(r"[,\s]+", text) if name]


def variables(text: str) -> dict[str, str]:
    """Variables of the environment, one on each line. Raises InvalidRequest."""
    found = dict[str, str]()
    for line in filter(None, map(str.strip, text.splitlines())):
        key, equals, value = line.partition("=")
        if not equals:
            raise InvalidRequest("env", f"{printable(line)!r} is not a variable", "one NAME=VALUE on each line")
        found[key.strip()] = value
    return found


def secret_forms(text: str) -> dict[str, str]:
    """How a job gets each secret: `DB_PASSWORD, TLS_KEY:file`."""
    found = dict[str, str]()
    for word in re.split(r"[,\s]+", text):
        name, _, form = word.partition(":")
        if word:
            found[name] = form or "variable"
    return found


def wanted_tags(texts: Texts, systems: Iterable[str]) -> dict[str, str]:
    """The tags of a job that runs where the form says. Raises InvalidRequest."""
    try:
        words = [word for word in (each.rstrip(",") for each in shlex.split(texts["tags"])) if word]
    except ValueError:
        raise InvalidRequest("tags", "has an unclosed quotation mark", "role=db") from None
    found = dict[str, str]()
    for word in words:
        key, equals, value = word.partition("=")
        if not (key and equals):
            raise InvalidRequest("tags", f"{printable(word)!r} is not a tag", "role=db, or role=web:2 for two of them")
        found[key] = value
    if texts["on"].startswith(ONLY):
        return found | {HOST: texts["on"].removeprefix(ONLY)}
    if texts["on"] != ONE:
        return found
    narrowed = on_one_agent(found, systems)
    if not narrowed:
        raise InvalidRequest(
            "tags", "are needed: no agent has reported its operating system yet", "role=db, or try again"
        )
    return narrowed


def prints(texts: Texts) -> str:
    """A short checksum of each field. `merged` uses the checksums to find the changed fields."""
    return " ".join(f"{crc32(text.encode('utf-8', 'replace')):x}" for text in texts.values())


def merged(mine: Texts, theirs: Texts, began_with: str) -> tuple[Texts, set[str]]:
    """Merges this user's values with those that another user stored meanwhile. A field that this user changed keeps its
    value. Also returns the fields that conflict. `began_with`: the checksums of the original form."""
    before = began_with.split()
    my_prints, their_prints = prints(mine).split(), prints(theirs).split()
    if len(before) != len(my_prints):  # another version of meshcron made the form
        before = [""] * len(my_prints)
    texts, both = dict(mine), set[str]()
    for key, old, my, their in zip(mine, before, my_prints, their_prints, strict=True):
        if my == old:
            texts[key] = theirs[key]
        elif their not in (old, my):
            both.add(key)
    return texts, both


def field_of(error: InvalidRequest) -> str:
    """The field of the form that an error is about: `tags` for `tags.role`."""
    key = error.field.removeprefix("history.").removeprefix("executor_config.").partition(".")[0]
    return _SAME_NAME.get(key, key)


def _place(tags: Mapping[str, str] | None) -> tuple[str, str]:
    """Where a job runs, and its other tags."""
    wanted = dict(tags or {})
    on = ALL
    if HOST in wanted:
        on = ONLY + tag_and_count(wanted.pop(HOST))[0]
    elif any(tag_and_count(value)[1] == 1 for value in wanted.values()):
        on = ONE
        wanted = {key: value.removesuffix(":1") for key, value in wanted.items()}
        if wanted.keys() == {SYSTEM}:  # it only carries the count
            wanted = {}
    return on, shlex.join(f"{key}={value}" for key, value in wanted.items())


def _on_a_line(env: Mapping[str, str] | None) -> list[tuple[str, str]]:
    """The variables that fit on a line each. The form neither shows nor changes the others."""
    return [
        (key, value) for key, value in (env or {}).items() if value == value.strip() and len(value.splitlines()) < 2
    ]


def _duration(us: int) -> str:
    """`1h30m`, without the parts that are 0; "" for none."""
    return _ZERO_PARTS.sub("", go_format(us)) if us else ""


def _number(text: str | None) -> int | str | None:
    """Converts a text of digits to a number. Other texts stay as they are, and the API reports the error."""
    return int(text) if text and text.isdecimal() and text.isascii() and len(text) < 10 else text
