"""Advice on a job that runs `docker exec`: the equivalent container job, in which each half keeps its side."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator

from meshcron.domain.constants import PROJECT_SEPARATOR
from meshcron.domain.model import HOST_TAG, Job, Limits
from meshcron.formats.containers import is_valid_name
from meshcron.service.advice.commands import COMMAND_CHARS_MAX, NESTED_SHELL, PIPEFAIL_SHELL, SUDO, split_sudo
from meshcron.service.advice.containers import Listings, needs_stop
from meshcron.service.advice.remedies import HOST, Advice, Edit

BOTH_SIDES = (
    "In a container job, the whole command runs in the container, with its redirections, user, variables and check. "
    "Only pipe_to runs on the host, as the agent's user and without the job's variables and secrets"
)
OUTLINE: Edit = {
    "container": "NAME",
    HOST: "MACHINE",
    "pipe_to": "cat >FILE.new && mv FILE.new FILE",
    "command": "COMMAND",
}

UNKNOWN_PROJECT = "PROJECT"
"""The placeholder for a project that no machine has reported. The name of a real project is in lower case."""

FIND_PROJECT = f"{UNKNOWN_PROJECT} is the name of the Compose project, which `docker compose ls` shows"

COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""The files that Compose looks for without the option --file."""

ENGINE_EXEC = re.compile(
    rf"\s*(?:cd\s+(?P<directory>\S+)\s*&&\s*)?(?P<sudo>{SUDO})?(?:\S*/)?(?P<engine>docker|podman)"
    r"(?:\s+container|(?P<compose>[ -]compose)(?P<options>(?:\s+-\S+(?:\s+[^-\s]\S*)??)*))?\s+exec\s"
)

TOKEN = re.compile(
    r"""\d?>[>&|]?|&&|\|\||(?P<word>(?:'[^']*'|"(?:\\.|[^"\\])*"|`[^`]*`|\$\([^()]*\)|\\.|[^\s'"`\\|&;<>()#])+)|\S|\n"""
)
LITERAL = re.compile(r"""(?:'[^']*'|"[^"$`\\]*"|[^'"$`\\*?\[{~])+""")
"""A word in which the host's shell expands nothing."""

SIDED_FIELDS = ("run_as_user", "env", "secrets", "only_if", "umask", "nice", "standalone", "reboots")
"""Fields that `container` moves from the host to the container, or refuses, as it does `limits`."""

STREAM_FLAGS = re.compile(r"-[itT]+|--interactive|--tty|--no-TTY|--no-tty")
FIELDS = {"-u": "run_as_user", "--user": "run_as_user", "-w": "cwd", "--workdir": "cwd", "-e": "env", "--env": "env"}

NEEDS_REVIEW = frozenset({"tee", "dd", "-o", "--output", "head", "grep"})
"""Words of a host command that overwrites a file by itself, or may exit before the end of its input."""


class _NoEquivalent(Exception):
    """The job cannot be converted without a risk that it then does something else."""


def needs_project(job: Job) -> bool:
    """Whether the advice on a job needs the machines' listings, to name its Compose project."""
    return any(advice.text.endswith(FIND_PROJECT) for advice in unstoppable(job))


def unstoppable(job: Job, machines: Listings = ()) -> Iterator[Advice]:
    """A warning if a job relies on stopping a command that it starts with `docker exec` or the like.

    `machines` are the listings of the job's machines, if they were asked.
    """
    if job.container or not needs_stop(job) or len(job.command) > COMMAND_CHARS_MAX:
        return
    sudo, command = split_sudo(job.command)
    nested = PIPEFAIL_SHELL.fullmatch(command) or NESTED_SHELL.fullmatch(command)
    if not (found := ENGINE_EXEC.match(nested[1] if nested else job.command)):
        return
    client = f"{found['engine']}{found['compose'] or ''} exec"
    text = f'a timeout or kill of "{job.name}" stops only {client}, and the command keeps running in the container'
    if sudo or found["sudo"]:
        text += f". A container job needs an agent that can use {found['engine']} without sudo"
    try:
        edit = _as_container_job(job, found, machines)
    except _NoEquivalent:
        yield Advice("command", f"{text}. {BOTH_SIDES}", (OUTLINE,))
        return
    is_unknown = str(edit["container"]).startswith(UNKNOWN_PROJECT + PROJECT_SEPARATOR)
    yield Advice("command", f"{text}. {FIND_PROJECT}" if is_unknown else text, (edit,))


def _as_container_job(job: Job, found: re.Match[str], machines: Listings) -> Edit:
    tokens = list(TOKEN.finditer(found.string.rstrip(), found.end()))
    end = next((index for index, token in enumerate(tokens) if not token["word"]), len(tokens))
    directory = found["directory"] or job.cwd
    sided = (*(getattr(job, field) for field in SIDED_FIELDS), job.limits != Limits())
    if any(sided) or _depends_on_sudo(job, found) or not re.fullmatch(r"(/[\w./-]*)?", directory):
        raise _NoEquivalent
    edit, name, command = _container_side([token[0] for token in tokens[:end]])
    if found["compose"]:
        name = _project(found["options"], directory, name, machines) + PROJECT_SEPARATOR + name
    if job.cwd:
        edit.setdefault("cwd", None)
    if tokens[end:]:
        if not job.shell:
            raise _NoEquivalent
        host = (f"cd {directory} && " if directory else "") + _host_side(tokens[end:])
        if HOST_TAG not in (job.tags or ()):
            edit[HOST] = "MACHINE"
        edit["pipe_to"] = host
    return {"container": name, **edit, "command": shlex.join(command)}


def _depends_on_sudo(job: Job, found: re.Match[str]) -> bool:
    """Whether sudo does more than give access to the engine: it runs the host's side, or sets a user or variables."""
    if not found["sudo"]:
        return bool(split_sudo(job.command)[0])
    return not {"-n", "--non-interactive", "--"}.issuperset(found["sudo"].split()[1:])


def _container_side(typed: list[str]) -> tuple[Edit, str, list[str]]:
    """The fields that replace options, the container's name, and the command, from the words after `exec`."""
    if not all(map(LITERAL.fullmatch, typed)):
        raise _NoEquivalent
    words, edit = shlex.split(" ".join(typed)), Edit()
    while len(words) > 1 and words[0].startswith("-"):
        flag, _, value = words.pop(0).partition("=")
        if FIELDS.get(flag) == "env":
            variable, is_assigned, value = (value or words.pop(0)).partition("=")
            if not is_assigned:  # the value comes from the host
                raise _NoEquivalent
            edit[f"env.{variable}"] = value
        elif flag in FIELDS:
            edit[FIELDS[flag]] = value or words.pop(0)
        elif not STREAM_FLAGS.fullmatch(flag):
            raise _NoEquivalent
    if not words[1:]:
        raise _NoEquivalent
    return edit, words[0], words[1:]


def _project(options: str, directory: str, service: str, machines: Listings) -> str:
    """The name of the Compose project: the given one, or else the one whose running service has this Compose file.

    The directory's name is only a default, which `name` in the file or a variable in `.env` overrides.
    """
    words = options.replace("=", " ").split()
    given = dict(reversed(list(zip(words[::2], words[1::2], strict=False))))  # the first file counts
    if len(words) % 2 or given.keys() - {"-p", "--project-name", "-f", "--file"}:
        raise _NoEquivalent
    if name := given.get("-p") or given.get("--project-name"):
        if not re.fullmatch(r"[a-z0-9][a-z0-9_-]*", name):
            raise _NoEquivalent
        return name
    file = given.get("-f") or given.get("--file")
    if not (directory or file):
        raise _NoEquivalent
    files = {
        posixpath.normpath(posixpath.join(directory, file_name)) for file_name in ([file] if file else COMPOSE_FILES)
    }
    names = {name for listing in machines for name, path in listing.compose_files.items() if path in files}
    found = [name for name in names if name.endswith(PROJECT_SEPARATOR + service) and is_valid_name(name)]
    return found[0].partition(PROJECT_SEPARATOR)[0] if len(found) == 1 else UNKNOWN_PROJECT


def _host_side(tokens: list[re.Match[str]]) -> str:
    """The value of `pipe_to` for `[| COMMAND]... [> FILE] [&& COMMAND]...`. FILE is replaced only at the end."""
    texts = [token[0] for token in tokens]
    shape = "".join("w" if token["word"] else token[0] for token in tokens)
    if shape[0] == "&" or not re.fullmatch(r"(\|w+)*(>>?w)?(&&w+)*", shape) or NEEDS_REVIEW & set(texts):
        raise _NoEquivalent
    end = texts.index("&&") if "&&" in texts else len(texts)
    pipe, after = texts[1:end] if texts[0] == "|" else ["cat", *texts[:end]], texts[end:]
    operator, file = pipe[-2:] if {">", ">>"} & set(pipe) else ("", "")
    command = " ".join(pipe[:-2] if operator else pipe)
    if "|" in pipe:
        command = f"bash -o pipefail -c {shlex.quote(command)}"
    if operator != ">" or file.lstrip("'\"").startswith(("/dev/", "/proc/")) or after[:3] == ["&&", "mv", file]:
        command += f" {operator}{file}" if operator else ""
    elif LITERAL.fullmatch(file):
        command += f" >{file}.new && mv {file}.new {file}"
    else:  # a name such as $(date +%s) must be expanded only once
        command = f'file={file} && {command} >"$file.new" && mv "$file.new" "$file"'
    return " ".join([command, *after])
