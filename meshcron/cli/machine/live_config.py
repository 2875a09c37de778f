"""Changes the configuration of the agent that a command talks to, and reloads that agent."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from meshcron import config_loader
from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import JOB_FAILED, NO_AGENT, NOT_ALLOWED, USAGE, Failure
from meshcron.cli.machine import running_config
from meshcron.cli.machine.config_file import Value, change, file_texts
from meshcron.cli.machine.running_config import Running, Unknown

Changes = Mapping[str, Value | None]
"""The new value of each key; None removes the key."""


def agent_of(client: Client) -> Running:
    """The agent of a client. Raises Failure unless it runs on this machine, and this user can see its configuration."""
    record = client.local_agent(client.endpoint.url)
    agent = running_config.find(record.directory) if record else None
    if isinstance(agent, Running):
        return agent
    why = agent.why if agent else f"no agent of this user or machine was found at {client.endpoint.url}"
    raise Failure(f"{why}; run this on the machine of a running agent, with sudo or as the agent's user", NO_AGENT)


def refuse_overridden(agent: Running, changes: Changes) -> None:
    """Raise Failure if a flag or a variable of the agent sets one of the keys."""
    for name in changes.keys() & agent.overrides.keys():
        place = agent.overrides[name].place
        raise Failure(f"the agent was started with {place}, which overrides the file; start it without {place}", USAGE)


def stored(agent: Running, name: str) -> Any:
    """The value of a key in the agent's files; None if it is missing or empty."""
    setting = config_loader.from_texts(file_texts(agent.file)).get(name)
    return setting.value or None if setting else None


def save(agent: Running, changes: Changes) -> None:
    """Write the changes to the agent's files. Raises Failure and InvalidRequest."""
    try:
        if changes:
            change(changes, agent.file, agent.overrides)
    except Failure as failure:
        if failure.exit_code == NOT_ALLOWED and agent.directory.stat().st_uid == os.geteuid():
            remedy = "start the agent with --config FILE, a file that you can write"
            raise Failure(f"cannot write {agent.file}; {remedy}", NOT_ALLOWED) from None
        raise


def reload(agent: Running) -> Running:
    """Make the agent read its files. Raises Failure."""
    after = running_config.reload(agent)
    if isinstance(after, Running) and not after.error:
        return after
    raise Failure(
        after.why if isinstance(after, Unknown) else after.error if after else "the agent has stopped", JOB_FAILED
    )
