"""Adds users to the setting `run_as` of this machine's agent."""

from __future__ import annotations

from collections.abc import Collection

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NO_AGENT, USAGE, Failure, from_error
from meshcron.cli.machine import live_config
from meshcron.config import KEYS
from meshcron.errors import MeshcronError
from meshcron.formats.run_as import accepts_user


def allow_users(client: Client, users: Collection[str]) -> None:
    """Make the client's agent run jobs as these users too. Raises Failure.

    The agent announces its new attributes to the cluster before it confirms the reload, so no polling is needed.
    """
    name = client.get(url_path(""))["agent"]["name"]
    facts = next((member["facts"] for member in client.get(url_path("members")) if member["Name"] == name), None)
    if facts is None:
        raise Failure(f"{name} is not a member of a cluster yet", NO_AGENT, '"meshcron doctor" finds the cause')
    missing = sorted({user for user in users if not accepts_user(user, facts)})
    if not missing:
        return
    cause = f"cannot add {', '.join(missing)} to run_as"
    if (own := facts["meshcron.user"]) != "root":
        raise Failure(f"{cause}: the agent runs as {own}, and cannot become another user", USAGE, "run it as root")
    if any("," in user for user in missing):
        raise Failure(f"{cause}: a name with a comma would be read as two names", USAGE, "rename that user")
    try:
        agent = live_config.agent_of(client)
        listed = KEYS["run_as"].read("run_as", live_config.stored(agent, "run_as") or [])
        changes = {"run_as": list(dict.fromkeys([*listed, *sorted(set(users) - {own})]))}
        live_config.refuse_overridden(agent, changes)
        live_config.save(agent, changes)
        live_config.reload(agent)
    except (Failure, MeshcronError) as error:
        failure = error if isinstance(error, Failure) else from_error(error)
        raise Failure(f"{cause}: {failure}", failure.exit_code) from None
