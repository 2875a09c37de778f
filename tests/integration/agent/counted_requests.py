"""An agent that logs how many function calls each request has cost, from its headers to the end of its response.

Only the calls that meshcron's code makes count. Those within Tornado and asyncio depend on the timing of the socket.
For the same reason, a list is built without pauses. Every queued run is late at once, which is the costly case.
cProfile does not fit, because it also counts the calls of other threads.
"""

from __future__ import annotations

import sys
from pathlib import Path

from tornado.http1connection import HTTP1Connection

from meshcron import cli, pacing
from meshcron.service import timeline
from tests.short_timers import override

PACKAGE = f"{Path(pacing.__file__).parent}/"

callers = []
parse_headers, finish = HTTP1Connection._parse_headers, HTTP1Connection.finish


def note_caller(frame, event, _):
    if caller := frame if event == "c_call" else event == "call" and frame.f_back:
        callers.append(caller.f_code.co_filename)


def start_counting(connection, data):
    callers.clear()
    sys.setprofile(note_caller)
    return parse_headers(connection, data)


def stop_counting(connection):
    sys.setprofile(None)
    calls, request = sum(file.startswith(PACKAGE) for file in callers), connection._request_start_line
    print(f"calls of {request.method} {request.path}: {calls}", flush=True)
    finish(connection)


if __name__ == "__main__":
    HTTP1Connection._parse_headers, HTTP1Connection.finish = start_counting, stop_counting
    override(pacing, "BUDGET_SECONDS", 60)
    override(timeline, "LATE_US", -timeline.LATE_US)
    cli.main()
