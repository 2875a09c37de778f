"""An agent that logs how many function calls each request has cost, from its headers to the end of its response.

Only the calls that meshcron's code makes count. Those within Tornado and asyncio depend on the timing of the socket.
For the same reason, a list is built without pauses. Every queued run is late at once, which is the costly case.
"""

from __future__ import annotations

import cProfile
from pathlib import Path

from tornado.http1connection import HTTP1Connection

from meshcron import cli, pacing
from meshcron.service import timeline
from tests.short_timers import override

PACKAGE = f"{Path(pacing.__file__).parent}/"

profile = cProfile.Profile()
parse_headers, finish = HTTP1Connection._parse_headers, HTTP1Connection.finish


def start_counting(connection, data):
    profile.clear()
    profile.enable()
    return parse_headers(connection, data)


def stop_counting(connection):
    profile.disable()
    own = (one for one in profile.getstats() if getattr(one.code, "co_filename", "").startswith(PACKAGE))
    calls, request = sum(callee.callcount for one in own for callee in one.calls or ()), connection._request_start_line
    print(f"calls of {request.method} {request.path}: {calls}", flush=True)
    finish(connection)


if __name__ == "__main__":
    HTTP1Connection._parse_headers, HTTP1Connection.finish = start_counting, stop_counting
    override(pacing, "BUDGET_SECONDS", 60)
    override(timeline, "LATE_US", -timeline.LATE_US)
    cli.main()
