"""Commands that pause schedules and resume them, and what other commands say of a pause."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

import click

from meshcron.cli.base import times
from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import USAGE, ApiFailure, Failure
from meshcron.cli.base.options import filled, job_names, pair, prints, talks
from meshcron.cli.base.screen import Screen
from meshcron.domain.model import FACT_PREFIX
from meshcron.domain.pauses import Paused

FOR_GOOD = "9999-12-31T23:59:59Z"
"""The `paused_until` of a job whose pause has no end."""

NAMED_MAX = 3
"""The maximum number of paused jobs that a line names. More jobs are only counted."""

NAMES = click.argument("names", metavar="[JOB]...", nargs=-1, callback=filled, shell_complete=job_names)
TAGS = click.option("--tag", "tags", metavar="K=V", multiple=True, callback=pair, help="Only machines with this tag.")
AGENT = click.option("--agent", metavar="NAME", callback=filled, help="Only this machine.")


@click.command()
@NAMES
@TAGS
@AGENT
@click.option("--for", "length", metavar="TIME", help="End the pause after this time, such as 2h.")
@click.option("--until", metavar="TIME", help="End the pause then, such as 14:00, tomorrow, 2030-01-31.")
@prints
@talks
def pause(
    client: Client,
    screen: Screen,
    names: tuple[str, ...],
    tags: dict[str, str],
    agent: str | None,
    length: str | None,
    until: str | None,
) -> None:
    """Pause the schedules of jobs for a while.

    Without JOB, --tag or --agent no job of the cluster runs, and the cluster takes no new ones. What runs goes on, and
    "meshcron run" still runs a job. Ticks are recorded as skipped: "meshcron resume" does not make up for them.
    """
    if length and until:
        raise click.UsageError("give --for or --until, not both", click.get_current_context())
    tags = _with_agent(tags, agent)
    end: dict[str, object] = {}
    if length:
        span_us = times.length_us(length)
        if not span_us:
            raise Failure(f'--for: "{length}" is not a length of time. Try: 30m, 2h or 3d', USAGE)
        end = {"for": span_us / times.SECOND_US}
    elif until:
        end = {"until": times.instant("--until", until, screen.now_us, ahead=True, utc=screen.utc)}
    answer = _change(client, "pause", names, tags, end)
    if screen.as_json:
        screen.data(answer)
        return
    which = "".join(f" {shlex.quote(word)}" for word in (*names, *_tag_options(tags)))
    for said in _said(screen, answer, names, tags):
        screen.line(f'{said}; "meshcron resume{which}" ends that')
    members = client.get(url_path("members")) if tags else []
    for tag in _tag_words(tags):
        if not any(Paused(tag).selects(one["Tags"], one["facts"]) for one in members):
            screen.warning(f"no agent has {tag}, so all jobs go on. Try: meshcron members")


@click.command()
@NAMES
@TAGS
@AGENT
@prints
@talks
def resume(client: Client, screen: Screen, names: tuple[str, ...], tags: dict[str, str], agent: str | None) -> None:
    """Let jobs run on their schedules again, after "meshcron pause"."""
    tags = _with_agent(tags, agent)
    answer = _change(client, "unpause", names, tags, {})
    if screen.as_json:
        screen.data(answer)
        return
    meant = [f'"{name}"' for name in names] or [f"machines with {tag}" for tag in _tag_words(tags)]
    whose = ", ".join(meant or ["jobs"])
    runs = "runs on its schedule" if len(names) == 1 else "run on their schedules"
    screen.line(f"{whose} {runs} again{' once the whole cluster is resumed' if answer.get('paused') else ''}")
    if rest := list(_parts(screen, answer)):
        screen.aside(f"still paused: {'; '.join(rest)}")


def _with_agent(tags: dict[str, str], agent: str | None) -> dict[str, str]:
    """`--agent NAME` is short for `--tag meshcron.host=NAME`."""
    if agent and tags:
        raise click.UsageError("give --tag or --agent, not both", click.get_current_context())
    return {f"{FACT_PREFIX}host": agent} if agent else tags


def _change(
    client: Client, verb: str, names: tuple[str, ...], tags: dict[str, str], end: dict[str, object]
) -> dict[str, Any]:
    """Pause or resume, and return what is paused afterwards. Raises Failure if the agent is too old."""
    if names and tags:
        raise click.UsageError("name jobs or give --tag or --agent, not both", click.get_current_context())
    bodies: list[dict[str, object]] = [{"tag": tag} | end for tag in _tag_words(tags)]
    bodies = bodies or [({"jobs": names} if names else {}) | end]
    if any(bodies):  # an older agent would not read the body, and pause everything
        try:
            client.get(url_path("pause"))
        except ApiFailure as refusal:
            if refusal.status != HTTPStatus.METHOD_NOT_ALLOWED:
                raise
            raise Failure("this agent can only pause the whole cluster. Try: upgrade meshcron there", USAGE) from None
    answer: dict[str, Any] = {}
    for body in bodies:
        answer = client.call("POST", url_path(verb), body=body or None).value
    return answer


def _said(screen: Screen, answer: dict[str, Any], names: tuple[str, ...], tags: dict[str, str]) -> Iterator[str]:
    """Describe which of the requested parts are paused."""
    if names:
        found = [one for one in answer["jobs"] if one["job"] in names]
        named = ", ".join(f'"{one["job"]}"' for one in found)
        yield f"{named} {'is' if len(found) == 1 else 'are'} paused{_until(screen, found[0] if found else {})}"
    elif tags:
        for one in answer["tags"]:
            if one["tag"] in _tag_words(tags):
                yield f"machines with {one['tag']} are paused{_until(screen, one)}"
    else:
        yield f"all schedules are paused{_until(screen, answer)}"


def _tag_words(tags: dict[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in tags.items()]


def _tag_options(tags: dict[str, str]) -> list[str]:
    return [word for tag in _tag_words(tags) for word in ("--tag", tag)]


def _active_pauses(client: Client) -> Any:
    try:
        return client.get(url_path("pause"), patient=False)
    except Failure:  # an older agent, a token that may not see jobs, or no leader at the moment
        return {}


def paused_members(client: Client, members: list[dict[str, Any]]) -> set[str]:
    """The names of the members that the pause of a tag applies to."""
    pauses = [Paused(one["tag"]) for one in _active_pauses(client).get("tags", ())]
    return {one["Name"] for one in members if any(each.selects(one["Tags"], one.get("facts", {})) for each in pauses)}


def paused_parts(client: Client, screen: Screen, *, whole: bool) -> list[str]:
    """The paused parts, for `status`. `whole` means that the whole cluster is paused; every agent reports that."""
    answer = _active_pauses(client)
    if not isinstance(answer, dict) or answer.get("paused") is not whole:
        answer = {"paused": whole}
    return list(_parts(screen, answer))


def _parts(screen: Screen, answer: dict[str, Any]) -> Iterator[str]:
    if answer.get("paused"):
        yield f"paused for the whole cluster{_until(screen, answer)}{_by(answer)}"
    for one in answer.get("tags", ()):
        yield f"paused on machines with {one['tag']}{_until(screen, one)}{_by(one)}"
    jobs = answer.get("jobs", ())
    if len(jobs) > NAMED_MAX:
        yield f"{len(jobs)} jobs are paused"
    else:
        yield from (f'"{one["job"]}" is paused{_until(screen, one)}{_by(one)}' for one in jobs)


def paused_job(screen: Screen, job: dict[str, Any]) -> str:
    """`paused until 2030-01-31 14:00:00 (in 2h)` for a job that is paused now, else ""."""
    until_us = times.read(job.get("paused_until"))
    if until_us is None or until_us <= screen.now_us:
        return ""
    return f"paused{_until(screen, {'until': job['paused_until']})}"


def _until(screen: Screen, one: dict[str, Any]) -> str:
    until = one.get("until")
    return f" until {screen.when(until)}" if until and until != FOR_GOOD else ""


def _by(one: dict[str, Any]) -> str:
    return f" by {one['by']}" if one.get("by") else ""
