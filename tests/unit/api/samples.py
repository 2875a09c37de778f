"""Sample jobs, runs and crontab imports for the tests of the API and the web pages."""

from __future__ import annotations

from typing import Any

from meshcron.domain.model import Status
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

EVERY_FIELD: dict[str, Any] = {
    "name": "full",
    "displayname": "Größe: 1",
    "schedule": "0 3 */2 * 1",
    "timezone": "Asia/Tokyo",
    "owner": "no",
    "command": " a\n\tb \r\n",
    "owner_email": "a@example.org",
    "run_as_user": "1000",
    "disabled": True,
    "notify": {"on": [], "to": ["ops"], "after": 2},
    "tags": {"z": "1:1", "a": "b"},
    "metadata": {"<<": "~"},
    "retries": 2,
    "retry_delay": "1.5s",
    "retry_backoff": 1.25,
    "parent_jobs": ["backup"],
    "when": "always",
    "processors": {"log": {"forward": "true"}},
    "concurrency": "queue",
    "lock": "007",
    "on_lost": "rerun",
    "catch_up": "all",
    "start_deadline": "1h0m10s",
    "timeout": "10h",
    "cwd": "/srv",
    "env": {"V": "1.10", "A": "", "B": "a,b\n"},
    "shell": False,
    "payload": "a\n\n",
    "success_exit_codes": [3, 0],
    "warning_exit_codes": [24, 100],
    "nice": 5,
    "limits": {"memory": "1GiB", "processes": 9},
    "history": {"runs": 5},
    "ephemeral": True,
    "crontab_days": True,
    "parameters": ["V"],
    "secrets": {"KEY": "file"},
    "paused_until": "2090-01-01T00:00:00Z",
    "blackout": ["Mon-Fri 08:00-18:00"],
    "skip": ["holidays"],
    "weeks": 2,
    "jitter": "5m",
    "umask": "022",
    "needs": ["nas", "007"],
    "wake": True,
    "only_if": "test -e '/a: b'",
    "otherwise": "skip",
    "max_parallel": 2,
    "keep_going": True,
    "on_parent": True,
    "inherit_parameters": True,
    "schedule_seed": "first-name",
    "pause_after": 3,
    "overdue_after": "never",
    "description": "Copies the photos.\n\n  If it fails: <b>plug in</b> the disk. # not a comment",
    "fail_on_output": "^ERROR: \\d+",
    "starts_at": "2089-01-01T00:00:00.123456+02:00",
    "expires_at": "2091-01-01T00:00:00Z",
    "executor_config": {"mem_limit": "50MB"},
}


def imported(client: Client, text: str, **more: Any) -> list[dict[str, Any]]:
    response = client("POST", "/v1/import", {"crontab": text, "agent": "agent1", "timezone": "Europe/Berlin", **more})
    assert response.status == 200, response.json
    lines: list[dict[str, Any]] = response.json["lines"]
    return lines


AGENTS = {"one": "node-1", "two": "node-2", "six": "node-3"}


def run(cluster: FakeCluster, name: str, run_id: str, **outcomes: Status) -> None:
    """Add a run of a job with one execution for each agent, in the order in which they ended."""
    for agent, status in outcomes.items():
        cluster.add_execution(name, status, run_id=run_id, agent=agent, node_id=AGENTS[agent])
