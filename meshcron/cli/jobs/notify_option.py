"""The option `--notify` of `add` and `set`: who is told of a job, of what, and after how many failures."""

from __future__ import annotations

from typing import Any

import click

from meshcron.formats.api_constants import NO_RECEIVERS


def _rule(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> dict[str, Any]:
    """Click callback: the field `notify` of a job. The agent checks the words."""
    rule: dict[str, Any] = {}
    for value in values:
        key, equals, content = value.partition("=")
        if not equals:
            key, content = "to", value
        words = [word for word in content.split(",") if word]
        if not words or key not in ("to", "on", "after"):
            raise click.BadParameter(f'"{value}" is not a RECEIVER, on=EVENT or after=N', ctx, param)
        if key == "after":
            if not content.isdecimal():
                raise click.BadParameter(f'"{content}" is not a number of failures', ctx, param)
            rule[key] = int(content)
        else:
            rule[key] = [*rule.get(key, []), *words]
    if NO_RECEIVERS in rule.get("to", []):
        rule["to"] = [name for name in rule["to"] if name != NO_RECEIVERS]
    return rule


NOTIFY = click.option(
    "--notify",
    metavar="WHO",
    multiple=True,
    callback=_rule,
    help="Tell this receiver, or none; on=failure,long: these events; after=3: after 3 failures in a row (repeatable).",
)
