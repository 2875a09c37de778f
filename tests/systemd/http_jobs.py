"""An HTTPS request with a pattern that the sender has open on a test machine, at a web server on its loopback."""

import json

from tests.certificates import certificate
from tests.integration.agent.real_agent import wait_for

SITE = """
import contextlib, glob, http.server, os, ssl, time

def client_at(port):
    rows = [line.split() for line in open("/proc/net/tcp")]
    sockets = [f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")]
    for link in glob.glob("/proc/[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(link) in sockets:
                with open(link.partition("/fd/")[0] + "/cmdline") as file:
                    return "sender" if "sender.program import" in file.read() else "program"

class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with open("/tmp/requests", "a") as file:
            print(self.path, client_at(self.client_address[1]), file=file)
        while self.path == "/held" and not os.path.exists("/tmp/release"):
            time.sleep(0.1)
        self.send_response(200)
        self.send_header("Content-Length", "7")
        self.end_headers()
        self.wfile.write(b"done 42")

server = http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Site)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/tmp/site.pem")
server.socket = tls.wrap_socket(server.socket, server_side=True)
open("/tmp/requests", "w").close()
server.serve_forever()
"""
"""A web server that logs the path of each request, and the kind of process that has sent it."""

SYSTEM_CAS = "/etc/ssl/certs/ca-certificates.crt"

REQUESTS = ["/quick sender", "/held sender"]


def senders(machine):
    """The process IDs of the machine's senders."""
    files = machine.run("grep -ls 'sender[.]program import' /proc/[0-9]*/cmdline; true").split()
    return [file.split("/")[2] for file in files]


def children(machine, pid):
    files = machine.run(f"grep -ls '^PPid:.{pid}$' /proc/[0-9]*/status; true").split()
    return [file.split("/")[2] for file in files]


def requests(machine):
    return machine.run("cat /tmp/requests").splitlines()


def start_site(machine, python):
    """Start the web server, and add its certificate to the system's CAs."""
    cert, key = certificate(machine.machines.directory, "IP:127.0.0.1")
    machine.run(f"mkdir -p /etc/ssl/certs && cat >>{SYSTEM_CAS}", stdin=cert.read_text())
    machine.run("cat >/tmp/site.pem", stdin=cert.read_text() + key.read_text())
    machine.run("cat >/tmp/site.py", stdin=SITE)
    machine.run(f"setsid {python} /tmp/site.py </dev/null >/dev/null 2>&1 &")
    wait_for(lambda: machine.attempt("test -e /tmp/requests").returncode == 0, "the web server", 60)


def hold_request(machine, agents_user, python="python3"):
    """Start the job `held`, and wait until the sender has sent its request. Returns the process IDs of the sender and
    of its search process."""
    start_site(machine, python)
    for name in ("quick", "held"):
        request = f"--http https://127.0.0.1:8000/{name} --expect-body 'done [0-9]+'"
        agents_user.run(f"meshcron add {name} @manually {request} --timeout 5m")
    agents_user.run("meshcron run quick --wait")
    agents_user.run("meshcron run held")
    wait_for(lambda: len(requests(machine)) > 1, "the request", 60)
    assert requests(machine) == REQUESTS
    [sender] = senders(machine)
    [search] = children(machine, sender)
    return sender, search


def check_restart(machine, agents_user, restart, python="python3"):
    """Check that a request outlives a restart of the agent, that its sender then exits, and that the new agent starts
    another. The sender and its search process run on the agent's Python."""

    def statuses():
        runs = json.loads(agents_user.attempt("meshcron history held --json").stdout or "[]")
        return [run["status"] for run in runs]

    def have_exited():
        return not any(machine.run(f"cat /proc/{pid}/cmdline 2>/dev/null; true") for pid in (sender, search))

    sender, search = hold_request(machine, agents_user, python)
    agent = machine.run(f"sed -n 's/^PPid:.//p' /proc/{sender}/status").strip()
    programs = [machine.run(f"readlink /proc/{pid}/exe") for pid in (agent, sender, search)]
    assert len(set(programs)) == 1, programs
    agents_user.run(restart)
    wait_for(lambda: statuses() == ["running"], "the agent", 90)
    assert senders(machine) == [sender]
    machine.run("touch /tmp/release")
    wait_for(lambda: statuses() != ["running"], "the result", 60)
    assert (statuses(), requests(machine)) == (["success"], REQUESTS)
    wait_for(have_exited, "the exit of the sender and its search process")
    agents_user.run("meshcron run quick --wait")
    assert requests(machine) == [*REQUESTS, "/quick sender"]
