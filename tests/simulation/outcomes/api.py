"""The real REST API in front of a simulated cluster, without sockets. Requests get its validation and its warnings."""

from __future__ import annotations

import asyncio
import json
import selectors
from collections.abc import Mapping
from typing import Any, NamedTuple

from meshcron.api.access.settings import ApiSettings, allowed_hosts
from meshcron.api.application import Api, ask_inside
from meshcron.api.base.local import HOST
from meshcron.api.routes import make_app
from meshcron.core.agent import Agent
from meshcron.domain.constants import SECOND_US
from meshcron.runtime.schedules import Schedules
from meshcron.service.service import Service
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import led, standing

RESPONSE_BYTES_MAX = 1 << 20

ATTEMPTS = 5


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: Any


class SimulatedApi:
    """Sends each request to the leader. The simulation continues while the request waits."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self._loop = _Loop(world)
        self._app: tuple[Agent, Api] | None = None

    def close(self) -> None:
        self._loop.close()

    def send(self, method: str, path: str, body: object = None) -> Response:
        """Like a client, repeat a request after the error `no_leader`, which means that nothing was changed."""
        for _ in range(ATTEMPTS):
            response = self._send_once(method, path, body)
            if response.status < 500 or response.body["error"]["code"] != "no_leader":
                break
            self._world.run_for(0.1)
        return response

    def _send_once(self, method: str, path: str, body: object) -> Response:
        leader = led(self._world)
        if self._app is None or self._app[0] is not leader.agent:
            self._app = leader.agent, self._app_of(leader)
        content = b"" if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = ask_inside(self._app[1], method, path, headers, content, most=RESPONSE_BYTES_MAX)
        response = self._loop.run_until_complete(request)
        assert response is not None
        is_json = not path.startswith("/ping/") or response.status >= 400
        return Response(response.status, response.headers, json.loads(response.body) if is_json else None)

    def _app_of(self, host: Host) -> Api:
        service = Service(
            propose=self._propose,
            catalog=host.agent.state,
            tables=_Tables(host),
            cluster=standing(host),
            schedules=Schedules(host.agent, host.now),
            read_output=None,
            containers=None,
        )
        settings = ApiSettings(agent=host.name, allowed_hosts=allowed_hosts([HOST]), auth_on=False, trust_lan=True)
        return make_app(service, settings, wall_clock_us=lambda: host.now().wall_us, monotonic=self._loop.time)

    async def _propose(self, command, key):
        call = self._world.ask(command, key=key)
        while call not in self._world.answers:  # noqa: ASYNC110 - the sleep advances the simulation
            await asyncio.sleep(0.005)
        return self._world.answers[call]


class _Tables:
    """The queries of meshcron/store/tables.py that the requests of stories need, on a simulated disk."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def _records(self):
        return sorted(self._host.disk.executions.values(), key=lambda one: one.index)

    def executions(self, uid, *, newest_first, offset, limit, only=None):
        assert only is None
        found = [one for one in self._records() if one.uid == uid]
        return (found[::-1] if newest_first else found)[offset : offset + limit]

    def run_executions(self, run_id):
        return [one for one in self._records() if one.run_id == run_id]

    def history(self, *, filters, offset, limit):
        unknown = filters.keys() - {"uid", "live", "status", "since_wall_us", "until_wall_us"}
        assert not unknown, unknown
        found = [
            one
            for one in reversed(self._records())
            if one.uid == filters["uid"]
            and not (filters.get("live") and one.is_backfill)
            and filters.get("status") in (None, one.status)
            and filters.get("since_wall_us", 0) <= one.scheduled_wall_us <= filters.get("until_wall_us", 1 << 62)
        ]
        return found[offset : offset + limit]

    def applied_index(self):
        return int(self._host.disk.tables["meta"]["applied"].value.split()[0])

    def skipped(self, uid):
        return None  # only for `skip_reason`, which the check does not read

    def audit(self, before_index, limit):
        return []  # only for the warning that a job has changed since a run


class _Selector(selectors.SelectSelector):
    def __init__(self, world: Cluster) -> None:
        super().__init__()
        self._world = world

    def select(self, timeout=None):
        assert timeout is not None, "the request waits for something that is not simulated"
        if timeout:
            self._world.run_for(timeout + 2 / SECOND_US)  # run_for rounds down
        return []


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that runs the simulation instead of waiting."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        super().__init__(_Selector(world))

    def time(self) -> float:
        return self._world.now_us / SECOND_US
