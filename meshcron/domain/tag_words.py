"""Describes the machines that tags select. People see `nas`, and not the built-in tag that `--on nas` sets."""

from __future__ import annotations

from collections.abc import Mapping

ON_TAG = "meshcron.host"
ONE_TAG = ("meshcron.os", "linux:1")
"""The key that --on sets, and the tag that --one gives a job without tags. model.py is too slow to import for `ls`."""


def machine_of(tag: str) -> str:
    """The machine that a tag such as `meshcron.host=nas` names, or "" for any other tag."""
    key, _, value = tag.partition("=")
    return value if key == ON_TAG else ""


def selected_by(tag: str) -> str:
    """`nas`, or `machines with role=web`."""
    return machine_of(tag) or f"machines with {tag}"


def single_machine(tags: Mapping[str, str]) -> str:
    """`nas`, `nas with role=db` or `any one` if --on or --one has set the tags of a job; otherwise ""."""
    rest = [f"{key}={value}" for key, value in sorted(tags.items()) if key != ON_TAG and (key, value) != ONE_TAG]
    machine = tags.get(ON_TAG, "").removesuffix(":1") or ("any one" if ONE_TAG in tags.items() else "")
    return f"{machine} with {', '.join(rest)}" if machine and rest else machine


NO_NEGATION = 'a tag cannot exclude machines, because "!" is an ordinary character'


def is_negated(key: str, value: str) -> bool:
    """Whether a tag was written like `role!=db`, `!role=db` or `role=!db`."""
    return key.endswith("!") or key.startswith("!") or value.startswith("!")
