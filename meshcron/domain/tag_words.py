"""Splits typed tags, and describes the machines that they select: `nas`, not the built-in tag that `--on nas` sets."""

from __future__ import annotations

from collections.abc import Mapping

ON_TAG = "meshcron.host"
ONE_TAG = ("meshcron.os", "linux:1")
"""The key that --on sets, and the tag that --one gives a job without tags. model.py is too slow to import for `ls`."""

ALL_MACHINES = "all machines"
"""Where a job without tags runs."""


def split_pairs(typed: str) -> list[str]:
    """The `K=V` pairs in what a user typed as one: `a=b,c=d`, `a=b; c=d` and `a=b c=d` each have two.

    `regions=eu,us` is a single pair. A value that has its own `=` takes the rest, as in `owner=cn=ops,dc=lan`.
    """
    key, *texts = typed.rstrip(",;").split("=")
    pairs = list[str]()
    for text in map(str.strip, texts[:-1]):  # each has a value, a separator and the next key
        separator = max(text.rfind(","), text.rfind(";"))
        if separator < 0 and (separator := text.rfind(" ")) < 0:
            break
        pairs.append(f"{key}={text[:separator].rstrip(',; ')}")
        key = text[separator + 1 :].lstrip()
    return [*pairs, "=".join([key, *texts[len(pairs) :]])]


def without_counts(tags: Mapping[str, str] | None) -> dict[str, str]:
    """The tags of a job without their counts: `web:2` becomes `web`."""
    return {key: tag_and_count(value)[0] for key, value in (tags or {}).items()}


def tag_and_count(text: str) -> tuple[str, int]:
    """Splits the value of a job's tag: `web:2` is ("web", 2), and `web` is ("web", 0), which means no limit."""
    value, colon, count = text.rpartition(":")
    if colon and count.isascii() and count.isdigit() and int(count) > 0:
        return value, int(count)
    return text, 0


def lowest_count(tags: Mapping[str, str] | None) -> int:
    """The maximum number of machines that run a job with these tags. 0 means all matching machines."""
    return min((count for _, count in map(tag_and_count, (tags or {}).values()) if count), default=0)


def machine_of(tag: str) -> str:
    """The machine that a tag such as `meshcron.host=nas` names, or "" for any other tag."""
    key, _, value = tag.partition("=")
    return value if key == ON_TAG else ""


def selected_by(tag: str) -> str:
    """`nas`, or `machines with role=web`."""
    return machine_of(tag) or f"machines with {tag}"


def single_machine(tags: Mapping[str, str]) -> str:
    """`nas`, `nas with role=db` or `any one` if --on or --one has set the tags of a job; otherwise ""."""
    is_single = ON_TAG in tags or ONE_TAG in tags.items()
    return machines_column(tags) if is_single else ""


def tags_in_words(tags: Mapping[str, str] | None) -> str:
    """`role=db`, `nas` or `nas with role=db`. The tag of --one is left out, because every machine has it."""
    plain = without_counts(tags)
    machine = plain.pop(ON_TAG, "")
    conditions = " ".join(f"{key}={value}" for key, value in sorted(plain.items()) if (key, f"{value}:1") != ONE_TAG)
    if machine and conditions:
        return f"{machine} with {conditions}"
    return machine or conditions


def count_in_words(count: int) -> str:
    """A number of machines: `one`, `2`."""
    return "one" if count == 1 else str(count)


def machines_column(
    tags: Mapping[str, str], *, is_monitor: bool = False, on_parent: str = "", container: str = ""
) -> str:
    """Where a job runs, for the web UI and for a terminal: `role=web`, `one of role=db`, `all machines`.

    `on_parent` is the job on whose machines it runs, or "".
    """
    if is_monitor:
        return "external"
    if on_parent:
        return f"where {on_parent} ran"
    selected, count = tags_in_words(tags), lowest_count(tags)
    if container:
        return f"container {container} on {selected}" if selected else f"container {container}"
    if not count or ON_TAG in tags:  # a count adds nothing to the name of a machine
        return selected or ALL_MACHINES
    return f"{count_in_words(count)} of {selected}" if selected else f"any {count_in_words(count)}"


NO_NEGATION = 'a tag cannot exclude machines, because "!" is an ordinary character'


def is_negated(key: str, value: str) -> bool:
    """Whether a tag was written like `role!=db`, `!role=db` or `role=!db`."""
    return key.endswith("!") or key.startswith("!") or value.startswith("!")
