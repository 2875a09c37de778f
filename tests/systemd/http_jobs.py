"""A forked HTTP request that is open on a test machine, at a web server on its loopback interface."""

import json

from tests.integration.agent.real_agent import wait_for

SITE = """
import http.server, os, time

class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with open("/tmp/requests", "a") as file:
            print(self.path, file=file)
        while self.path == "/held" and not os.path.exists("/tmp/release"):
            time.sleep(0.1)
        self.send_response(200)
        self.end_headers()

server = http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Site)
open("/tmp/requests", "w").close()
server.serve_forever()
"""

FORKS = "grep -ls 'forks[.]server import' /proc/[0-9]*/cmdline | wc -l"
"""Counts the fork server and its senders."""


def hold_request(machine, agents_user, python="python3"):
    """Start the job `held`, and wait until a sender of the fork server has sent its request."""

    def requests():
        return machine.run("cat /tmp/requests").split()

    machine.run("cat >/tmp/site.py", stdin=SITE)
    machine.run(f"setsid {python} /tmp/site.py </dev/null >/dev/null 2>&1 &")
    wait_for(lambda: machine.attempt("test -e /tmp/requests").returncode == 0, "the web server", 60)
    for name in ("quick", "held"):
        agents_user.run(f"meshcron add {name} @manually --http http://127.0.0.1:8000/{name} --timeout 5m")
    agents_user.run("meshcron run quick --wait")
    assert machine.run(FORKS) == "0\n"
    agents_user.run("meshcron run held")
    wait_for(lambda: "/held" in requests(), "the request", 60)
    assert (requests(), machine.run(FORKS)) == (["/quick", "/held"], "2\n")


def check_restart(machine, agents_user, restart, python="python3"):
    """Check that a forked request outlives a restart of the agent, and that its fork server does not."""

    def statuses():
        runs = json.loads(agents_user.attempt("meshcron history held --json").stdout or "[]")
        return [run["status"] for run in runs]

    hold_request(machine, agents_user, python)
    agents_user.run(restart)
    wait_for(lambda: statuses() == ["running"], "the agent", 90)
    assert machine.run(FORKS) == "1\n"
    machine.run("touch /tmp/release")
    wait_for(lambda: statuses() != ["running"], "the result", 60)
    assert (statuses(), machine.run("cat /tmp/requests")) == (["success"], "/quick\n/held\n")
    wait_for(lambda: machine.run(FORKS) == "0\n", "the end of the sender")
