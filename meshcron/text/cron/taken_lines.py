"""Reads and writes the comments that tie the lines of a crontab to their jobs (runtime/crontabs/DESIGN.md)."""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Mapping
from typing import NamedTuple

from meshcron.domain.model import Link
from meshcron.text import secret_variables
from meshcron.text.cron.crontab import BYTE_ORDER_MARK, SETTING, TAKEN_LINE, TAKEN_OVER, ignored_because, read
from meshcron.text.cron.crontab_schedules import Dialect

HEADER = "# meshcron: "
"""The start of each line of the explanation above the first name."""

_JOB = r"[^\s\0-\x1f\x7f-\x9f\udc80-\udcff]{1,255}"
_NAME = re.compile(rf"{BYTE_ORDER_MARK}?[ \t]*# meshcron job: ({_JOB})(?: \[([0-9a-f]{{8}})\])?\s*")


class Entry(NamedTuple):
    """A line that is, or was, meant for cron to run. It may be invalid."""

    text: str
    """Without the prefix of a taken line."""
    is_taken: bool
    seal: str
    """A digest of the line and the settings above it. It covers passwords, so it must never leave the crontab."""
    settings: str
    """A digest of the settings above it, without their passwords."""
    name: str = ""
    name_seal: str = ""
    """The seal that the line had when its name was written."""

    @property
    def is_unchanged(self) -> bool:
        return self.seal == self.name_seal

    def matches(self, link: Link | None) -> bool:
        """Whether the line is what a job has taken over. An earlier crontab that was restored has valid seals too."""
        return self.is_unchanged and (not link or (link.line, link.settings) == (self.digest, self.settings))

    @property
    def digest(self) -> str:
        """Identifies the line outside the crontab. It is too short to confirm a password that was not recognized."""
        return _digest(secret_variables.hidden(self.text))[:6]


def entries(text: str) -> dict[int, Entry]:
    """The entries of a crontab by line number.

    A name belongs to the line below it, unless another line has its seal: a tool may have sorted the file, or added the
    original of a taken line. Such an active copy gets the name, because cron runs it.
    """
    found, below, settings, public = dict[int, Entry](), dict[int, tuple[str, str]](), "", ""
    lines = text.removeprefix(BYTE_ORDER_MARK).split("\n")
    continued: dict[int, str] = {}  # a digest of the lines that BusyBox appends to a line
    for number in range(len(lines) - 1, 0, -1):
        if lines[number - 1].endswith("\\"):
            continued[number] = _digest(lines[number] + continued.get(number + 1, ""))
    for number, raw in enumerate(lines, 1):
        line = TAKEN_LINE.sub("", raw).strip()
        if comment := _NAME.fullmatch(raw):
            below[number + 1] = comment[1], comment[2] or ""
        elif (is_taken := bool(TAKEN_LINE.match(raw))) or (line and not line.startswith("#")):
            if not is_taken and SETTING.fullmatch(line):
                settings, public = _digest(settings + line), _digest(public + secret_variables.hidden(line))
                continue
            found[number] = Entry(line, is_taken, _digest(settings + line + continued.get(number, "")), public)
    return _with_names(found, below)


def _with_names(found: dict[int, Entry], below: Mapping[int, tuple[str, str]]) -> dict[int, Entry]:
    """`below` has each name and its seal, by the number of the next line."""
    claimed = {at for at, (_, seal) in below.items() if at in found and found[at].seal == seal}
    free = defaultdict[str, list[int]](list)
    for at in sorted(found.keys() - claimed, key=lambda at: (not found[at].is_taken, -at)):  # active lines are last
        free[found[at].seal].append(at)
    places: dict[str, int] = {}
    for at, (name, seal) in sorted(below.items(), key=lambda item: item[0] not in claimed):
        twins = free[seal]
        has_twin = twins and (at not in claimed or (found[at].is_taken and not found[twins[-1]].is_taken))
        if name not in places and (has_twin or at in claimed):
            places[name] = twins.pop() if has_twin else at
            found[places[name]] = found[places[name]]._replace(name=name, name_seal=seal)
    for at, (name, seal) in below.items():
        if name not in places and at in found and not found[at].name:
            places[name], found[at] = at, found[at]._replace(name=name, name_seal=seal)
    return found


def leftovers(found: Mapping[int, Entry]) -> set[int]:
    """The taken lines without a name whose original a tool has added again. Restoring one would double its work."""
    originals = {entry.seal for entry in found.values() if entry.name or not entry.is_taken}
    return {at for at, entry in found.items() if entry.is_taken and not entry.name and entry.seal in originals}


def marked(text: str, jobs: Mapping[int, str], header: Iterable[str]) -> str:
    """The text with these lines commented out, each below the name of its job."""
    found = entries(text)
    taken = {at: found[at]._replace(is_taken=True, name=name, name_seal=found[at].seal) for at, name in jobs.items()}
    return _written(text, found | taken, header, leftovers(found | taken))


def shown(text: str) -> str:
    """The text with its named lines active, as users edit it."""
    named = {at: entry._replace(is_taken=False, name_seal="") for at, entry in entries(text).items() if entry.name}
    return _written(text, named, ())


def carried(saved: str, text: str) -> str:
    """Undo `shown` for a text that replaces `saved`. An equal line keeps its name, even if that is missing."""
    old = {entry.name: entry for entry in entries(saved).values() if entry.name}
    new, kept = entries(text), dict[int, Entry]()
    for at, entry in new.items():
        if entry.name in old and old[entry.name].text == entry.text:
            kept[at] = old.pop(entry.name)
    by_text = defaultdict[str, list[str]](list)
    for name, entry in reversed(old.items()):
        by_text[entry.text].append(name)
    kept |= {at: old.pop(by_text[new[at].text].pop()) for at in new if at not in kept and by_text[new[at].text]}
    kept |= {at: old.pop(entry.name) for at, entry in new.items() if at not in kept and entry.name in old}
    return _written(text, kept, [line.removeprefix(HEADER) for line in saved.split("\n") if line.startswith(HEADER)])


def returned(
    text: str, numbers: Iterable[int], *, system: bool, dialect: Dialect, is_user: Callable[[str], bool]
) -> str:
    """The text with these taken lines active, except those that cron would not accept."""
    lines = text.split("\n")
    for number in numbers:
        active = TAKEN_LINE.sub(r"\1", lines[number - 1])
        parsed = read(alone := f"{active.removeprefix(BYTE_ORDER_MARK)}\n", system=system, dialect=dialect)
        is_job = [line.kind for line in parsed] == ["job"] and (not system or is_user(parsed[0].user))
        if is_job and not ignored_because(alone, parsed):
            lines[number - 1] = active + "\n" * (number == len(lines))
    return "\n".join(lines)


def without_names(text: str, active: Container[int], dropped: Container[int] = ()) -> str:
    """The text without the comments that a take-over has added. The other arguments are line numbers."""
    lines = (TAKEN_LINE.sub(r"\1", line) if at in active else line for at, line in enumerate(text.split("\n"), 1))
    return _written("\n".join(lines), {}, (), dropped)


def _written(text: str, wanted: Mapping[int, Entry], header: Iterable[str], dropped: Container[int] = ()) -> str:
    """Give these lines their names and prefixes, and remove all other names."""
    start = BYTE_ORDER_MARK if text.startswith(BYTE_ORDER_MARK) else ""  # cron may ignore the file because of it
    lines, above = list[str](), [HEADER + line for line in header]
    for number, line in enumerate(text.removeprefix(start).split("\n"), 1):
        if (entry := wanted.get(number)) and entry.name:
            lines += *above, f"# meshcron job: {entry.name}{entry.name_seal and f' [{entry.name_seal}]'}"
            lines.append(TAKEN_OVER * entry.is_taken + TAKEN_LINE.sub(r"\1", line))
            above = []
        elif not (number in dropped or _NAME.fullmatch(line) or line.startswith(HEADER)):
            lines.append(line)
    return start + "\n".join(lines)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:8]
