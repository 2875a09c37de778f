"""An agent's configuration: one table of keys defines the flags, the variables, the file and the help.

A flag is its key with `-` for `_`. A variable is `MESHCRON_` and the key in upper case; commas separate list items.
Flags override variables, variables override files, and files override the defaults. A later file overrides an earlier
one. Lists are replaced, not merged. An unknown key or a wrong value is refused with its place and the remedy.
"""

from __future__ import annotations

import dataclasses
import os
import socket
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.parse import urlsplit

import platformdirs
from msgspec import Struct

from meshcron.domain.model import ROLES, Role
from meshcron.errors import InvalidRequest, StartRefused
from meshcron.files import SAVE_AS_UTF_8, FileTooLarge, read_file, saved_text
from meshcron.text import toml_text, values
from meshcron.text.values import Address, Reader

FILE_BYTES_MAX = 1024 * 1024
"""The largest configuration file. The shipped one has a few KiB."""

DEFAULT_FILE = Path("/etc/meshcron/meshcron.toml")
"""This file is read if it exists. Then `conf.d/*.toml` beside it are read in the order of their names."""

ROOT_DATA_DIR = Path("/var/lib/meshcron")
"""The data directory of an agent that runs as root (FHS 3.0, 5.8)."""

GATE_PORT = 8946
"""The default of `gate_port`, and what a `join` without a port means."""

HORIZON_US_MIN = 1_500_000
"""Ticks are armed ahead to outlast the leader's death, and a fail-over may take 1.3 s."""

HORIZON_US_MAX = 60_000_000
"""An edit of a job takes effect only beyond the horizon, and people accept at most a minute of delay."""

MEMBERS_MAX = 100
"""The limit of `expect`. The largest real cluster so far had fifty members (tests/README.md)."""

ORPHAN_AGE_US_MAX = 365 * 86_400 * 10**6
"""One year. After that, nobody looks for output whose record a damaged database has lost."""

EVERYWHERE = ("0.0.0.0", "::")
"""The wildcard addresses: a socket bound to one listens on all addresses."""


SLOTS_MAX = 10_000
"""Processes at once; more would meet the system's own limits on processes and open files first."""

DOWN_AFTER_US_MIN = 5_000_000
"""A shorter time would report an election or the restart of an agent."""

DOWN_AFTER_US_MAX = 7 * 24 * 3600 * 1_000_000

PRIORITY_MAX = 1_000_000
"""Priorities are only compared. The limit catches typing errors."""

OTHER_VARIABLES = frozenset(
    f"MESHCRON_{word}"
    for word in (
        *("KEY", "URL", "TOKEN"),  # the key is never in a Config; the other two are for the command line
        *("JOB", "RUN", "EXECUTION", "SCHEDULED_AT", "ATTEMPT", "AGENT"),  # set for jobs, which may start an agent
        *("FAIL", "SEEDS"),  # used by the tests
    )
)
"""Variables that have our prefix but are not configuration keys."""


RELOADED = frozenset({"tag"})
"""The keys that a reload applies. All others need a restart."""


class Setting(NamedTuple):
    """A value as it was written, and its place: `FILE: KEY`, a variable or a flag."""

    place: str
    value: object


class Key(Struct, frozen=True, kw_only=True):
    """One configuration key: its names, its parser and its help text."""

    name: str
    """As in a file; `flag` and `variable` follow from it."""
    attribute: str
    """The field of Config: the name, with its unit where there is one."""
    read: Reader
    written_default: str | int | bool | list[str]
    """As a person would write it in a file; conf/meshcron.toml shows it."""
    help: str
    metavar: str = ""
    """What the help shows for the value; empty for a switch."""
    choices: tuple[str, ...] = ()
    repeatable: bool = False
    """The flag may be given more than once."""
    flag_only: bool = False
    """No file may hold it."""

    @property
    def flag(self) -> str:
        """`--gate-port` for `gate_port`."""
        return "--" + self.name.replace("_", "-")

    @property
    def variable(self) -> str:
        """`MESHCRON_GATE_PORT` for `gate_port`."""
        return "MESHCRON_" + self.name.upper()

    @property
    def switch(self) -> bool:
        """True when the flag stands alone, without a value."""
        return isinstance(self.written_default, bool)


UNITS = ("_us", "_bytes")
"""Unit suffixes of attributes. Keys omit them, because each value names its own unit."""


def _key(
    read: Reader, written_default: str | int | bool | list[str], help_: str, metavar: str = "", **more: Any
) -> Any:
    """Declare a field of Config as a key. `written_default` is parsed like a value in a file."""
    row = {"read": read, "written_default": written_default, "help": help_, "metavar": metavar, **more}
    return dataclasses.field(default_factory=lambda: read("default", written_default), metadata=row)


def _machine_key(read: Reader, help_: str, metavar: str) -> Any:
    """Declare a key whose default depends on the machine. The field is required; its written default is empty."""
    return dataclasses.field(metadata={"read": read, "written_default": "", "help": help_, "metavar": metavar})


def _choice(words: tuple[str, ...], help_: str) -> Any:
    """A key with a few words as values, the first of them the default."""
    return _key(values.choice(*words), words[0], help_, "|".join(words), choices=words)


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The configuration of one agent. `load` returns it complete and validated."""

    config: Path | None = _key(
        values.path,
        "",
        f"Configuration file ({DEFAULT_FILE} where it exists, then conf.d/*.toml beside it).",
        "FILE",
        flag_only=True,
    )
    name: str = _machine_key(values.agent_name, "This agent's name in the cluster (the host name).", "NAME")
    data_dir: Path = _machine_key(
        values.path, f"Folder of its state ({ROOT_DATA_DIR} as root, else the user's state folder).", "DIR"
    )
    adopt_data_dir: bool = _key(
        values.switch,
        False,
        "Go on as a new agent where data_dir was copied or moved here; its old identity is set aside.",
        flag_only=True,
    )
    tag: Mapping[str, str] = _key(
        values.tags, [], "What jobs select this agent by, such as role=web.", "K=V", repeatable=True
    )
    key_file: Path | None = _key(
        values.path, "", "File with the cluster key (MESHCRON_KEY holds the key itself).", "FILE"
    )
    join: tuple[Address, ...] = _key(
        values.listed(values.peer_address(GATE_PORT)),
        [],
        f"Another agent's gate, where multicast does not pass (port {GATE_PORT}).",
        "HOST[:PORT]",
        repeatable=True,
    )
    no_mdns: bool = _key(values.switch, False, "Neither announce this agent by mDNS nor look for others.")
    mdns_interface: tuple[str, ...] = _key(
        values.listed(values.ip), [], "Address of an interface for mDNS (all that have one).", "ADDR", repeatable=True
    )
    bind: str = _key(values.ip, "::", "Address the three mesh ports listen on (all, IPv4 and IPv6).", "ADDR")
    advertise: str = _key(values.optional_host, "", "Address under which others reach this agent (detected).", "ADDR")
    gate_port: int = _key(values.port, GATE_PORT, "Port where new agents join; 0 = any free one.", "PORT")
    mesh_port: int = _key(values.port, 8947, "Port for messages between members; 0 = any free one.", "PORT")
    pub_port: int = _key(values.port, 8948, "Port where orders are published; 0 = any free one.", "PORT")
    http: Address = _key(
        values.listen_address, "127.0.0.1:8080", "Where API and page listen; port 0 = any free one.", "ADDR:PORT"
    )
    api_names: tuple[str, ...] = _key(
        values.listed(values.host),
        [],
        "Another name of the API, as of a proxy or a certificate; NAME.local and the host name always work.",
        "NAME",
        repeatable=True,
    )
    tls_cert: Path | None = _key(values.path, "", "Certificate chain (PEM) for API and page; with tls_key.", "FILE")
    tls_key: Path | None = _key(values.path, "", "Private key (PEM) for API and page; with tls_cert.", "FILE")
    auth: Literal["on", "off"] = _choice(("on", "off"), "Whether the API asks for a token; off on loopback only.")
    trust_lan: bool = _key(
        values.switch, False, "Allow auth off beyond loopback: whoever reaches the port runs commands."
    )
    proxy: tuple[str, ...] = _key(
        values.listed(values.network),
        [],
        "A reverse proxy that signs people in. The agent trusts the user and groups in its headers.",
        "ADDR",
        repeatable=True,
    )
    proxy_user: str = _key(values.header, "Remote-User", "Header with the user that the proxy has signed in.", "NAME")
    proxy_groups: str = _key(values.header, "Remote-Groups", "Header with the groups of that user.", "NAME")
    proxy_role: Mapping[str, Role] = _key(
        values.mapped(values.choice(*ROLES)),
        [],
        "The role of a group: " + ", ".join(ROLES) + ".",
        "GROUP=ROLE",
        repeatable=True,
    )
    public_url: str = _key(
        values.web_address, "", "Address that users open, as of a reverse proxy; links use it (detected).", "URL"
    )
    notify_local: tuple[str, ...] = _key(
        values.listed(values.network),
        [],
        "A loopback or link-local address or network that webhooks may reach.",
        "ADDR",
        repeatable=True,
    )
    down_after_us: int = _key(
        values.duration(DOWN_AFTER_US_MIN, DOWN_AFTER_US_MAX),
        "2m",
        "How long a machine or the leader must be missing before receivers are notified.",
        "TIME",
    )
    sometimes_offline: bool = _key(values.switch, False, "Send no alert when this machine is offline (a laptop).")
    priority: int = _key(
        values.integer(0, PRIORITY_MAX), 100, "The voter with the highest leads when it is fit to.", "N"
    )
    voter: Literal["auto", "never"] = _choice(("auto", "never"), "Whether this agent may hold the log and vote.")
    expect: int = _key(
        values.integer(0, MEMBERS_MAX), 0, "Form the cluster only when this many agents are seen; 0 = do not wait.", "N"
    )
    horizon_us: int = _key(
        values.duration(HORIZON_US_MIN, HORIZON_US_MAX), "3s", "How far ahead ticks are committed and armed.", "TIME"
    )
    timing: Literal["lan", "slow"] = _choice(("lan", "slow"), "Time scale of heartbeats and elections.")
    slots: int = _key(values.integer(1, SLOTS_MAX), 64, "Processes at once on this agent; the rest wait.", "N")
    run_as: tuple[str, ...] = _key(
        values.listed(values.user_name),
        [],
        "A user that jobs may run as; root only when named here.",
        "USER",
        repeatable=True,
    )
    no_new_privileges: bool = _key(
        values.switch, False, "Keep jobs with run_as_user from sudo and all other set-user-id programs."
    )
    job_timezone: str = _key(
        values.text,
        "",
        'Zone of the jobs that "meshcron add" makes here without --tz (UTC); local = that of the terminal.',
        "ZONE",
    )
    output_max_bytes: int = _key(values.size, "10MiB", "Output kept of one execution: its head and its tail.", "SIZE")
    output_total_max_bytes: int = _key(
        values.size, "1GiB", "Output kept of all executions on this agent; the oldest goes first.", "SIZE"
    )
    output_orphan_age_us: int = _key(
        values.duration(0, ORPHAN_AGE_US_MAX),
        "7d",
        "How long output stays whose record this agent does not know.",
        "TIME",
    )
    log_level: Literal["info", "debug", "warning", "error"] = _choice(
        ("info", "debug", "warning", "error"), "The least serious events to log."
    )
    log_format: Literal["text", "json"] = _choice(("text", "json"), "How a line of the log looks.")

    settings: Mapping[str, Setting] = dataclasses.field(default_factory=dict, compare=False, repr=False)
    """Not a key: the keys that were given, as they were written."""

    def validate(self) -> None:
        """Check what several keys must agree on. Raises InvalidRequest; looks at no file and no socket."""
        if self.auth == "off" and not (values.is_loopback(self.http.host) or self.trust_lan):
            why = f"without tokens, whoever reaches {self.http} runs commands on every machine"
            raise InvalidRequest("auth", why, "keep auth on, listen on 127.0.0.1, or accept it with trust_lan")
        if (self.tls_cert is None) != (self.tls_key is None):
            missing = "tls_key" if self.tls_key is None else "tls_cert"
            raise InvalidRequest(missing, "certificate and private key go together", "give both tls_cert and tls_key")
        if self.proxy and not self.proxy_role:
            raise InvalidRequest("proxy_role", "is missing, so the users of the proxy have no role", "admins=admin")
        if self.output_total_max_bytes < self.output_max_bytes:
            why = f"{self.output_total_max_bytes} bytes is less than output_max, the limit for a single output"
            raise InvalidRequest("output_total_max", why, f"at least {self.output_max_bytes}, or a lower output_max")
        self._refuse_shared_ports()

    def _refuse_shared_ports(self) -> None:
        taken: dict[int, str] = {}
        ports = {"gate_port": self.gate_port, "mesh_port": self.mesh_port, "pub_port": self.pub_port}
        for name, number in (ports | {"http": self.http.port}).items():
            if number and number in taken:
                why = f"port {number} is {taken[number]}'s already"
                raise InvalidRequest(name, why, "choose another port, or 0 for any free one")
            taken[number] = name

    @property
    def public_host(self) -> str:
        """The host of `public_url` in ASCII; "" = not set."""
        return urlsplit(values.origin(self.public_url)).hostname or ""

    @property
    def page(self) -> str:
        """Where others open this agent's web page, as `messages.Profile` has it."""
        if values.is_loopback(self.http.host) or not self.http.port:
            return ""
        host = "" if self.http.host in EVERYWHERE else self.http.host
        return f"{'http' if self.tls_cert is None else 'https'}://{Address(host, self.http.port)}"

    def warnings(self) -> list[str]:
        """Warnings about settings that are allowed but risky. They are logged at each start."""
        said = []
        if self.adopt_data_dir:
            said.append("adopt_data_dir is set, so the agent accepts a copied data_dir. Remove it after this start")
        if values.is_loopback(self.http.host):
            return said
        if self.tls_cert is None:
            said.append(
                f"API and page on {self.http} are not encrypted: tokens can be read on the way (tls_cert, tls_key)"
            )
        if self.auth == "off":
            said.append(f"auth is off on {self.http}: whoever reaches it runs commands on every machine of the cluster")
        return said


def _table() -> Iterator[Key]:
    for field in (field for field in dataclasses.fields(Config) if field.metadata):
        name = field.name
        for unit in UNITS:
            name = name.removesuffix(unit)
        yield Key(name=name, attribute=field.name, **field.metadata)


KEYS: Mapping[str, Key] = {key.name: key for key in _table()}
"""Every key by its name, in the order of the help."""

FILE_KEYS: Mapping[str, Key] = {name: key for name, key in KEYS.items() if not key.flag_only}
"""The keys that a file may hold."""


def file_key(name: str) -> Key:
    """The key of this name. Raises InvalidRequest unless a file may hold it."""
    if name in KEYS and name not in FILE_KEYS:
        raise InvalidRequest(name, "cannot be set in a file", f"meshcron up {KEYS[name].flag}")
    _refuse_unknown(name, FILE_KEYS, name)
    return FILE_KEYS[name]


class Machine(Struct, frozen=True):
    """The defaults that depend on the machine."""

    host_name: str
    data_dir: Path


def this_machine() -> Machine:
    """The machine and user we run on."""
    return Machine(socket.gethostname(), _default_data_dir())


def _default_data_dir() -> Path:
    """The user's state folder, or ROOT_DATA_DIR for root and for a user without a home (as in a container)."""
    if os.geteuid() == 0:
        return ROOT_DATA_DIR
    try:
        return platformdirs.user_state_path("meshcron", appauthor=False)
    except RuntimeError:  # neither HOME nor a line in /etc/passwd
        return ROOT_DATA_DIR


def config_files(flags: Mapping[str, object], env: Mapping[str, str]) -> list[Path]:
    """The files to pass to `load`: the main file, then `conf.d/*.toml` beside it, sorted by name.

    A flag or variable may name the main file; otherwise it is the default file, if that exists. Raises StartRefused if
    a named file does not exist.
    """
    return files_beside(named_file(flags, env) or DEFAULT_FILE)


def named_file(flags: Mapping[str, object], env: Mapping[str, str]) -> Path | None:
    """The main file that a flag or variable names. Raises StartRefused if it does not exist."""
    named = values.path("--config", flags.get("config") or env.get(KEYS["config"].variable) or "")
    if named and not named.is_file():
        raise StartRefused(f"{named} is not a file: correct --config or {KEYS['config'].variable}")
    return named


def files_beside(main: Path) -> list[Path]:
    """The main file, if it exists, and then `conf.d/*.toml` beside it."""
    return [*([main] if main.is_file() else []), *sorted((main.parent / "conf.d").glob("*.toml"))]


def load(
    flags: Mapping[str, object], env: Mapping[str, str], files: Sequence[Path], machine: Machine | None = None
) -> Config:
    """Read and validate. `flags` are by key, None and () meaning not given; `env` is the whole environment.

    Raises InvalidRequest for an unknown key, a wrong value or values that do not go together, and StartRefused for a
    file that cannot be read.
    """
    given = from_texts({file: file_text(file) for file in files})
    return build(given | overrides(flags, env), machine)


def overrides(flags: Mapping[str, object], env: Mapping[str, str]) -> dict[str, Setting]:
    """The keys that variables and flags set. Raises InvalidRequest."""
    return dict(_from_env(env)) | dict(_from_flags(flags))


def build(given: Mapping[str, Setting], machine: Machine | None = None) -> Config:
    """Parse and validate the keys that were given. Raises InvalidRequest."""
    found = {KEYS[name].attribute: KEYS[name].read(place, value) for name, (place, value) in given.items()}
    machine = machine or this_machine()
    found["name"] = found.get("name") or values.agent_name("--name", machine.host_name)
    found["data_dir"] = found.get("data_dir") or machine.data_dir
    config = Config(**found, settings=given)
    config.validate()
    return config


def from_texts(texts: Mapping[Path, str]) -> dict[str, Setting]:
    """The keys that files set, given their texts in order. Raises InvalidRequest, StartRefused."""
    given: dict[str, Setting] = {}
    for file, text in texts.items():
        for name, value in file_table(file, text).items():
            _refuse_unknown(name, FILE_KEYS, f"{file}: {name}")
            given[name] = Setting(f"{file}: {name}", value)
    # A later file may leave a key empty to take back what an earlier one says.
    return {name: found for name, found in given.items() if not _is_empty(found.value)}


def file_text(file: Path) -> str:
    """The text of a configuration file. Raises StartRefused."""
    try:
        return saved_text(read_file(file, FILE_BYTES_MAX))
    except OSError as error:
        raise StartRefused(f"{file} cannot be read ({error.strerror}): make it readable or name another") from error
    except FileTooLarge as error:
        raise StartRefused(f"{file} {error}: shorten it or name another") from error
    except ValueError as error:
        raise StartRefused(f"{file} {error}: {SAVE_AS_UTF_8}") from error


def file_table(file: Path, text: str) -> dict[str, object]:
    """The TOML table in the text of a file. Raises StartRefused."""
    try:
        return toml_text.read(text)
    except ValueError as error:
        raise StartRefused(f"{file} is not TOML ({error}): correct it") from error


def _from_env(env: Mapping[str, str]) -> Iterator[tuple[str, Setting]]:
    names = {key.variable: key.name for key in KEYS.values()}
    for variable, value in env.items():
        if not variable.startswith("MESHCRON_") or variable in OTHER_VARIABLES:
            continue
        _refuse_unknown(variable, names, variable)
        name = names[variable]
        if not _is_empty(value):  # an empty variable is how compose files and units say "not set"
            yield name, Setting(variable, list_items(value) if KEYS[name].repeatable else value)


def _is_empty(value: object) -> bool:
    return isinstance(value, str) and not value.strip()


def list_items(value: str) -> list[str]:
    """The items of a list that is written as one text."""
    return [item for item in value.split(",") if item.strip()]


def _from_flags(flags: Mapping[str, object]) -> Iterator[tuple[str, Setting]]:
    for name, value in flags.items():
        _refuse_unknown(name, KEYS, "--" + name.replace("_", "-"))
        if value not in (None, ()):
            yield name, Setting(KEYS[name].flag, value)


def _refuse_unknown(name: str, known: Collection[str], place: str) -> None:
    if name not in known:
        hint = values.nearest(name, known) or "`meshcron up --help` lists all keys"
        raise InvalidRequest(place, "there is no such key", hint)
