"""The types that the table of job fields (job_fields.py) is made of. They are plain data.

A new type needs a case wherever types are matched: service/schema/job_json.py, service/schema/job_schema.py,
cli/jobs/job_options.py and web/widgets/job_fields.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Literal

from msgspec import Struct

LINE_CHARS_MAX = 256
"""The default limit of a single-line string, such as an owner, a tag or a schedule."""


class String(Struct, frozen=True):
    """A string. `text` may have several lines, as a command does."""

    format: Literal[
        "line", "text", "regex", "name", "variable", "email", "account", "umask", "timezone", "container"
    ] = "line"
    most: int = 0
    """The limit of a `line`, `text` or `regex`, in characters; 0 = the default of the format."""


class Boolean(Struct, frozen=True):
    """True or false."""


class Integer(Struct, frozen=True):
    """An integer within inclusive bounds."""

    least: int
    most: int


class Number(Struct, frozen=True):
    """A floating-point number within inclusive bounds."""

    least: float
    most: float


class Size(Struct, frozen=True):
    """A number of bytes. A request may also give it as a string such as `512MiB`."""

    most: int


class Duration(Struct, frozen=True):
    """A duration such as `1h30m`, stored in microseconds. A deadline must be at least one second."""

    is_deadline: bool = False
    may_be_never: bool = False
    """Accepts the word `never`, which is stored as INDEFINITE_US."""


class Time(Struct, frozen=True):
    """An RFC 3339 time, stored in microseconds since 1970. 0 means never."""


class Choice(Struct, frozen=True):
    """One of a few values."""

    labels: Mapping[str, str]
    """Maps each value to its meaning."""


class List(Struct, frozen=True):
    """A list, stored as a tuple. Its option is repeatable. Duplicate strings are dropped."""

    item: String | Integer | Choice
    strict: bool = False
    """Requires an array of valid items. Otherwise a single string is accepted too, and empty strings are dropped."""
    if_empty: str = ""
    """Why an empty list is an error, if it is one."""


class Map(Struct, frozen=True):
    """An object with arbitrary keys. An empty object is stored as None."""

    of: Literal["strings", "tags", "variables", "secrets", "maps"]


class Object(Struct, frozen=True):
    """An object with fixed keys, each of which is a field of its own."""

    struct: type[Struct] | None
    """The class of the stored value. None stores a map of strings that may have other keys too."""
    members: tuple[Field, ...]


FieldType = String | Boolean | Integer | Number | Size | Duration | Time | Choice | List | Map | Object


class Group(StrEnum):
    """The sections of the web form and of the reference, in order."""

    GENERAL = "General"
    COMMAND = "Command"
    REQUEST = "HTTP request"
    MONITOR = "Monitor"
    MACHINES = "Machines"
    TLS = "TLS"
    SCHEDULING = "Scheduling"
    DEPENDENCIES = "Dependencies and overlap"
    CONDITIONS = "Conditions and rollout"
    FAILURES = "Failures and retries"
    LIMITS = "Timeout and limits"
    ENVIRONMENT = "Environment"
    NOTIFICATIONS = "Notifications"
    METADATA = "Metadata and history"


class Field(Struct, frozen=True):
    """One field of a job. Its default is that of its attribute in `Job`."""

    key: str
    """The key in JSON and YAML. The key of a member is its path, such as `limits.memory`."""
    type: FieldType
    group: Group
    label: str
    help: str
    """The only description: `--help`, the web form, OpenAPI and the reference all show it."""
    option: str = ""
    """The option of `add` and `set` with its aliases and argument: `--tz --timezone ZONE`, `--shell/--no-shell`."""
    is_new: bool = False
    """True if the last release lacks the field, so that it needs PROTOCOL (formats/protocol.py)."""
    unset: str = ""
    """What the default means, if its value does not say so: `no limit`."""
    stored_as: str = ""
    """The name of the attribute, if it differs from the key."""
    required: bool = False
    nullable: bool = False
    """Responses show null instead of zero."""
    read_only: bool = False
    summary: str = ""
    """The row on the job's page if the field is set, with a short label: "Jitter: up to {}". `{code}` is monospaced."""

    @property
    def name(self) -> str:
        """The last part of the key."""
        return self.key.rpartition(".")[2]

    @property
    def attribute(self) -> str:
        """The attribute of `Job`, or of the struct that the field is a member of."""
        return self.stored_as or self.name

    @property
    def members(self) -> tuple[Field, ...]:
        """The members of an object. Other types have none."""
        return self.type.members if isinstance(self.type, Object) else ()

    @property
    def flags(self) -> list[str]:
        """The names of the option, the preferred one first."""
        return [word for word in self.option.split() if word.startswith("--")]

    @property
    def metavar(self) -> str:
        """The placeholder for the argument of the option."""
        return " ".join(word for word in self.option.split() if not word.startswith("--"))

    @property
    def description(self) -> str:
        """The help text, followed by the meaning of each choice."""
        kind = self.type.item if isinstance(self.type, List) else self.type
        if not isinstance(kind, Choice):
            return self.help
        return f"{self.help} " + "; ".join(f"{value}: {label}" for value, label in kind.labels.items()) + "."
