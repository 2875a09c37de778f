"""Reads jobs from files as people save them: YAML, JSON or TOML, with the line of each key for error messages."""

from __future__ import annotations

import datetime as dt
import json
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from meshcron.cli.base.failures import USAGE, Failure
from meshcron.cli.base.inputs import STDIN, input_name, read_input
from meshcron.files import SAVE_AS_UTF_8, saved_text
from meshcron.text import toml_text, yaml_text

SUFFIXES = (".yaml", ".yml", ".json", ".toml")
"""The suffixes of the files that are read from a directory."""

FILE_BYTES_MAX = 64 * 1024 * 1024
"""The largest file that is read: 5,000 jobs have some 2 MB."""

TOML_HEADER_CHARS_MAX = 300
"""How much of a line is searched for a table header, because the search takes more than linear time."""

SHAPE = "write one job or a list of jobs, optionally under the key jobs"

_TOML_TABLE = re.compile(r"\s*\[\[?\s*(?:\"?jobs\"?\s*(?:\.\s*(.+?))?)\s*\]\]?\s*(?:#.*)?$")
_TOML_KEY = re.compile(r"\s*([A-Za-z0-9_-]+)\s*[.=]")

Body = dict[str, Any]
Warn = Callable[[str], None]


class FileJob(NamedTuple):
    """A job definition from a file."""

    file: str
    body: Body
    at: str
    """Its location in the file, as a dotted path."""
    lines: dict[str, int]
    """The line of each key of the file, by its dotted path."""

    def place(self, field: str = "") -> str:
        """`FILE:LINE` of a field, or of its closest parent with a known line."""
        while field and f"{self.at}.{field}".lstrip(".") not in self.lines:
            field = field.rpartition(".")[0]
        line = self.lines.get(f"{self.at}.{field}".strip("."))
        return f"{self.file}:{line}" if line else self.file


class FileError(Failure):
    """An unreadable or invalid file, with the location of the error."""

    def __init__(self, place: str, why: str, remedy: str = "") -> None:
        super().__init__(f"{place}: {why}" + (f". {remedy}" if remedy else ""), USAGE)


def read_jobs(paths: Iterable[str], warn: Warn | None = None) -> list[FileJob]:
    """The jobs of files, of all such files in directories, and of standard input (`-`). Raises FileError."""
    return [job for path in paths for name, data in _files(path) for job in parse(name, data, warn)]


def _files(path: str) -> Iterator[tuple[str, bytes]]:
    given = Path(path)
    found = [path]
    if path != STDIN and given.is_dir():
        found = [str(file) for file in sorted(given.rglob("*")) if _is_job_file(file, given)]
    elif sys.platform == "win32" and "*" in given.name:  # no shell has expanded it
        found = sorted(str(file) for file in given.parent.glob(given.name.replace("**", "*")) if file.is_file())
        if not found:
            raise FileError(path, "no file matches this pattern")
    if not found:
        raise FileError(path, f"no file in this directory ends in {', '.join(SUFFIXES)}")
    for file in found:
        try:
            yield input_name(file), read_input(file, FILE_BYTES_MAX, "a job file")
        except OSError as error:
            raise FileError(file, f"cannot be read: {error.strerror}") from None


def _is_job_file(file: Path, directory: Path) -> bool:
    hidden = any(part.startswith(".") for part in file.relative_to(directory).parts)
    return file.suffix.lower() in SUFFIXES and not hidden and file.is_file()


def decoded(file: str, data: bytes) -> str:
    """The text of a file. Raises FileError with the first line that is not UTF-8."""
    try:
        return saved_text(data)
    except ValueError as error:
        before, wrong, _ = data.decode(errors="replace").partition("\ufffd")
        line = before.count("\n") + 1 if wrong else 1
        why = str(error).partition(" at byte")[0]
        raise FileError(f"{file}:{line}", why, f"{SAVE_AS_UTF_8[0].upper()}{SAVE_AS_UTF_8[1:]}") from None


def parse(file: str, data: bytes, warn: Warn | None = None) -> list[FileJob]:
    """The jobs in the bytes of a file. The suffix decides the format; the default is YAML. Raises FileError."""
    text = re.sub(r"\r\n?", "\n", decoded(file, data))
    read = {".json": _json, ".toml": _toml}.get(Path(file).suffix.lower())
    return read(file, text) if read else _yaml(file, text, warn)


def _yaml(file: str, text: str, warn: Warn | None) -> list[FileJob]:
    try:
        documents = yaml_text.read(text, warn=(lambda line, why: warn(f"{file}:{line}: {why}")) if warn else None)
    except yaml_text.YamlError as error:
        raise FileError(f"{file}:{error.line}", error.why, error.remedy) from None
    return [job for value, lines in documents if value is not None for job in _jobs(file, value, lines)]


def _json(file: str, text: str) -> list[FileJob]:
    if not text.strip():
        return []
    try:
        value = json.loads(text, object_pairs_hook=_unique)
    except json.JSONDecodeError as error:
        why = f"is not JSON: {error.msg} at column {error.colno}"
        raise FileError(
            f"{file}:{error.lineno}", why, "Use double quotes, no comments, and no comma before } or ]"
        ) from None
    except ValueError as error:
        raise FileError(file, str(error), "Remove the duplicate key") from None
    except RecursionError:
        raise FileError(file, "is nested too deeply", SHAPE) from None
    return _jobs(file, value, yaml_text.json_lines(text))


def _unique(pairs: list[tuple[str, Any]]) -> Body:
    found = dict(pairs)
    if len(found) != len(pairs):
        [(key, _)] = Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f"the key {key!r} appears twice")
    return found


def _toml(file: str, text: str) -> list[FileJob]:
    try:
        value = toml_text.read(text)
    except ValueError as error:
        line = re.search(r"line (\d+)", str(error))
        raise FileError(
            f"{file}:{line[1]}" if line else file, f"is not TOML: {error}", 'Write each line as key = "text"'
        ) from None
    return _jobs(file, _plain(value) or None, _toml_lines(text))


def _plain(value: Any) -> Any:
    """Turn TOML's dates and times into text, as the API takes them."""
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    return value.isoformat() if isinstance(value, dt.date | dt.time) else value


def _toml_lines(text: str) -> dict[str, int]:
    """The lines of the tables `[[jobs]]` or `[jobs.NAME]`, and of the keys in them."""
    lines: dict[str, int] = {}
    table, count = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        if found := _TOML_TABLE.fullmatch(line[:TOML_HEADER_CHARS_MAX]):
            name = (found[1] or "").strip("\"'")
            if name and line.lstrip().startswith("[["):
                continue
            if name and count:
                table = f"jobs.{count - 1}.{name}"
            else:
                table = f"jobs.{name or count}"
                count += not name
            lines[table] = number
        elif key := _TOML_KEY.match(line):
            lines.setdefault(f"{table}.{key[1]}".lstrip("."), number)
    return lines


def _jobs(file: str, value: Any, lines: dict[str, int]) -> list[FileJob]:
    """The jobs of one document, in any of the supported structures."""
    at = ""
    if isinstance(value, dict) and "jobs" in value:
        if unknown := [key for key in value if key != "jobs" and not str(key).startswith("x-")]:
            place = lines.get(str(unknown[0]), 1)
            raise FileError(
                f"{file}:{place}", f"{unknown[0]!r} is not allowed next to jobs", "Move it into a job, or remove it"
            )
        value, at = value["jobs"], "jobs"
        if isinstance(value, dict):
            return [
                _job(file, {"name": name, **body} if isinstance(body, dict) else body, f"{at}.{name}", lines)
                for name, body in value.items()
            ]
    if isinstance(value, dict):
        return [_job(file, value, "", lines)]
    if value is None:
        return []
    if not isinstance(value, list):
        raise FileError(f"{file}:{lines.get(at, 1)}", "this is not a job", SHAPE[0].upper() + SHAPE[1:])
    return [_job(file, body, f"{at}.{index}".lstrip("."), lines) for index, body in enumerate(value)]


def _job(file: str, body: Any, at: str, lines: dict[str, int]) -> FileJob:
    if not isinstance(body, dict):
        raise FileError(
            f"{file}:{lines.get(at, 1)}", "this is not a job", "Give each job a name, a schedule and a command"
        )
    job = FileJob(file, body, at, lines)
    if not isinstance(body.get("name"), str):
        raise FileError(job.place("name"), "a job has no name", "Add a line such as name: backup")
    return job
