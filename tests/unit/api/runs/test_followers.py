"""The number of clients that follow an output is limited."""

from __future__ import annotations

import asyncio
from contextlib import closing

import pytest

from meshcron.api.base import followers
from meshcron.api.routes import make_app
from meshcron.api.server import close_server, listen, serve_on
from meshcron.domain.model import Status
from meshcron.text.values import Address
from tests.unit.api.runs.test_output import SSE, path, stream


@pytest.mark.parametrize("headers", [{}, SSE], ids=["bytes", "events"])
def test_a_follower_over_the_limit_is_refused_until_another_has_ended(request, cluster, monkeypatch, headers):
    monkeypatch.setattr(followers, "FOLLOWERS_MAX", 1)
    admin = request.getfixturevalue("admin")
    cluster.add_job("a")
    first, second, ended = (cluster.add_execution("a", Status.RUNNING) for _ in range(3))
    cluster.outputs |= {execution.id: b"one\n" for execution in (first, second, ended)}
    cluster.end(ended.id)

    with closing(stream(admin, path(first, "?follow=true"), headers)) as following:
        refused = admin("GET", path(second, "?follow=true"), headers=headers)
        assert (refused.status, refused.error["code"]) == (503, "no_events")
        others = [path(second), path(second, "?piece=true"), path(ended, "?follow=true")]
        assert [admin("GET", target).body for target in others] == [b"one\n"] * 3
        cluster.end(first.id)
        following.read()

    with closing(stream(admin, path(second, "?follow=true"), headers)) as following:
        assert following.status == 200
        cluster.end(second.id)
        following.read()


def test_followers_and_subscribers_leave_connections_for_other_requests(cluster, settings):
    async def limits():
        app = make_app(cluster.service(), settings, wall_clock_us=lambda: 0, monotonic=lambda: 0)
        server = serve_on(app, listen(Address("127.0.0.1", 0)), connections_max=100)
        found = app.context.changes.clients_max, app.context.followers.count_max
        await close_server(server)
        return found

    assert asyncio.run(limits()) == (50, 25)
