"""Removes this machine from its cluster before its service is removed."""

from __future__ import annotations

import time
from http import HTTPStatus

from meshcron.cli.base.client import RETRY_SECONDS, Client, url_path
from meshcron.cli.base.failures import NO_AGENT, TIMED_OUT, ApiFailure, Failure
from meshcron.cli.base.screen import progress
from meshcron.cli.cluster.cluster import Member, why_not_ready
from meshcron.cli.cluster.successors import staying, why_no_successor
from meshcron.formats.messages import REMOVED

LEAVE_SECONDS = 11 * 60
"""The leader waits up to 10 minutes for the running jobs of a machine that leaves."""

FORCE = 'To remove the service without leaving the cluster, use "meshcron uninstall --force"'


def is_last(client: Client, name: str) -> bool:
    """Whether no other machine would remain. Raises Failure if others remain, but none can take over."""
    members: list[Member] = client.get(url_path("members"))
    others = staying(members, [name])
    # Removing the others helps only here, because the last machine is uninstalled without leaving.
    if why := why_no_successor(others, if_offline=', or remove each with "meshcron members rm NAME"'):
        raise Failure(f"{why}. {FORCE}", NO_AGENT)
    return not others


def leave(client: Client, name: str) -> None:
    """Leave the cluster, and wait until it no longer needs this agent. Raises Failure."""
    try:
        client.call("POST", url_path("leave"))
    except ApiFailure as error:
        elsewhere = f'Run "meshcron members rm {name}" on another machine. '
        remedy = elsewhere * (error.status == HTTPStatus.FORBIDDEN) + FORCE
        raise Failure(f"cannot leave the cluster: {error.reason}. {remedy}", error.exit_code) from None
    deadline = time.monotonic() + LEAVE_SECONDS
    with progress("Leaving the cluster") as update:
        while waiting := _waits_for(client, name):
            if time.monotonic() > deadline:
                raise Failure(f"{name} is leaving, but still waits for {waiting}. {FORCE}", TIMED_OUT)
            update(f"Leaving the cluster: waiting for {waiting}")
            time.sleep(RETRY_SECONDS)


def _waits_for(client: Client, name: str) -> str:
    """What must happen before the agent may stop; "" = nothing.

    The cluster disconnects a removed agent, so that agent still lists itself. The leader completes the removal of an
    agent that has no vote, even if that agent stops.
    """
    reason = why_not_ready(client)
    if REMOVED in reason:
        return ""
    try:
        [own] = [member for member in client.get(url_path("members"), wait_for_leader=False) if member["Name"] == name]
    except ApiFailure, ValueError:
        return "the leader"
    if own["voter"] or own["leader"]:
        return "another machine to take over its vote"
    if own["running"]:
        return "its running jobs"
    return "" if reason else "the leader"
