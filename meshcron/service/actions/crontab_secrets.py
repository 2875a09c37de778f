"""Turns the passwords of a crontab line into secrets, and compares them with those of a stored job."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Iterator

from meshcron.domain.model import Job
from meshcron.service.actions.imported_secrets import ImportedSecrets
from meshcron.service.crontab_lines import posix_text
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import JsonObject
from meshcron.text import secret_variables
from meshcron.text.cron.crontab import Line
from meshcron.text.cron.crontab_shell import POSIX_SHELL, in_shell

_REFERENCE = re.compile(r'\b(\w+)="\$(\w+)"')
"""How a command gets a variable from a secret with another name."""


def with_secrets(body: JsonObject, line: Line, secrets: ImportedSecrets) -> tuple[JsonObject, list[str]]:
    """The body of a line's job with secrets in place of its passwords, and a remark on each. Raises InvalidRequest."""
    plain, passwords = secret_variables.split(fields.texts(body.get("env", {}), "env"))
    names = {variable: secrets.name_for(variable, value) for variable, value in passwords.items()}
    moved = list(names.items())

    def reference(variable: str, value: str) -> str:
        # Under its own name, the variable would also reach the other programs of the line.
        moved.append((variable, secrets.name_for(variable, value, needs_suffix=True)))
        return f'"${moved[-1][1]}"'

    shell, exports = line.env.get("SHELL", "/bin/sh"), secret_variables.exports(names)
    changes: JsonObject = {}
    if POSIX_SHELL.fullmatch(shell):
        text = exports + secret_variables.replace_assigned(line.command, reference)
        changes["command"] = text if shell == "/bin/sh" else in_shell(shell, text)
    elif exports:
        changes = {"command": f"{exports}exec {in_shell(shell, line.command)}", "shell": True}
    changes |= {"env": plain, "secrets": {name: "variable" for _, name in moved}}
    remarks = [secret_variables.explanation(variable, name) for variable, name in dict.fromkeys(moved)]
    return {key: value for key, value in (body | changes).items() if value != {}}, remarks


def secret_names(job: Job) -> dict[str, set[str]]:
    """The secrets from which a job gets each variable."""
    found = defaultdict[str, set[str]](set, {name: {name} for name in job.secrets or ()})
    for variable, name in _REFERENCE.findall(job.command):
        if name in (job.secrets or ()):
            found[variable].add(name)
    return dict(found)


def visible_passwords(job: Job) -> list[tuple[str, str]]:
    """The names and values of the passwords in a job's definition."""
    return [*secret_variables.split(job.env or {})[1].items(), *secret_variables.assigned(posix_text(job))]


def compare(wanted: Job, stored: Job, secrets: ImportedSecrets) -> tuple[list[str], list[str]]:
    """The passwords in `wanted` for which the stored job has another value, and those that it lacks."""
    values = defaultdict[str, set[str | None]](set)
    for variable, value in (*(stored.env or {}).items(), *visible_passwords(stored)):
        values[variable].add(value)
    for variable, names in secret_names(stored).items():
        values[variable].update(map(secrets.value_of, names))
    unmatched = dict.fromkeys(name for name, value in visible_passwords(wanted) if value not in values.get(name, ()))
    return [name for name in unmatched if name in values], [name for name in unmatched if name not in values]


def changed_remark(
    variables: list[str], wanted: Job, stored: Job, secrets: ImportedSecrets, shared: Container[str]
) -> str:
    """`shared`: the secrets that jobs of other machines use. A new value would break them."""
    passwords, sources = visible_passwords(wanted), secret_names(stored)
    used = ((variable, name) for variable in variables for name in sources.get(variable, ()))
    names = sorted({name for variable, name in used if (variable, secrets.value_of(name)) not in passwords})
    remedy = "delete the job and import again"
    if names and not any(name in shared for name in names):
        remedy = " && ".join(f"meshcron secret set {name}" for name in names)
    return f"{stored.name} has another value for {', '.join(variables)}. If the crontab is right: {remedy}"


def exposure_remarks(line: Line, stored: Job) -> Iterator[str]:
    """For a job that an earlier release has imported."""
    if variables := ", ".join(dict(visible_passwords(stored))):
        steps = "use --give-back, delete the job," if line.kind == "taken" else "delete the job"
        yield f"every viewer can read {variables} in the stored job. To make it a secret, {steps} and import again"


def variable_remarks(job: Job) -> Iterator[str]:
    """For the job of a user token, which cannot have secrets."""
    for variable in dict(visible_passwords(job)):
        remedy = "To hide it, let the command read it from a file of yours"
        yield f"{variable} stays a variable, which you and everyone with a role can read, also a viewer. {remedy}"
