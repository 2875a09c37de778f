"""Opens and closes the listener `share_http` for `meshcron ui`: changes the configuration, and reloads the agent."""

from __future__ import annotations

from collections.abc import Mapping

from meshcron import config_loader
from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.base.local import recorded
from meshcron.cli.machine import running_config
from meshcron.cli.machine.config_file import Value, value_of
from meshcron.cli.machine.live_config import Changes, refuse_overridden, reload, save, stored
from meshcron.cli.machine.running_config import Running
from meshcron.config import Setting
from meshcron.errors import InvalidRequest

ADDRESS_DEFAULT = "0.0.0.0:8443"


def checked_changes(agent: Running, listen: str | None, plain: bool | None) -> Changes:
    """The changes that share the page. An option that is None keeps its setting. Raises Failure."""
    changes: dict[str, Value | None] = {}
    try:
        if listen is not None or not stored(agent, "share_http"):
            changes["share_http"] = value_of("share_http", [ADDRESS_DEFAULT if listen is None else listen])
        if plain is not None:
            changes["share_tls"] = "off" if plain else None
        if "share_http" in agent.overrides and listen is None:
            changes.pop("share_http", None)
        refuse_overridden(agent, changes)
        config_loader.build(agent.settings | {name: Setting(name, value) for name, value in changes.items() if value})
    except InvalidRequest as error:
        raise Failure(f"cannot share the page: {error.why}{f'; {error.hint}' if error.hint else ''}", USAGE) from None
    return changes


def open_listener(agent: Running, changes: Changes) -> Mapping[str, str]:
    """Apply the changes, and return `Running.share`. If the agent cannot listen, undo them and raise Failure."""
    before = {name: stored(agent, name) for name in changes}
    save(agent, changes)
    try:
        return _reachable(reload(agent)).share
    except Failure as failure:
        save(agent, before)
        running_config.reload(agent)
        raise Failure(f"cannot share the page: {failure}", JOB_FAILED) from None


def _reachable(agent: Running) -> Running:
    """Raise Failure if the listener waits for its address, because a link would not work."""
    if "share_http" in recorded(agent.directory).absent:
        why = f"this machine does not have the address of {agent.settings['share_http'].value}"
        raise Failure(f"{why}; start its network or VPN, or choose another with --listen", JOB_FAILED)
    return agent


def close_listener(agent: Running) -> bool:
    """Stop sharing the page, and return whether it was shared. The certificate stays. Raises Failure."""
    changes = dict.fromkeys(("share_http", "share_tls"))
    refuse_overridden(agent, {"share_http": None})
    if not (agent.share or stored(agent, "share_http")):
        return False
    save(agent, changes)
    reload(agent)
    return True
