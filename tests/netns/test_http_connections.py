"""HTTP jobs, webhooks and the command line reach a server wherever curl does."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from meshcron.runtime.processes.launch import HTTP_REQUEST
from tests.netns.firewalls import GATEWAY, MASQUERADE, PRIVATE_ADDRESS
from tests.netns.network import Network, enter, run
from tests.programs import required

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

ROOT = Path(__file__).parents[2]

SERVER = "10.77.0.2"
DEAD_ADDRESSES = ("2001:db8::2", "2001:db8::3", "2001:db8::4")
URL = "http://shop.test:8080"

DROP_IPV6 = """
table ip6 firewall {
    counter attempts {}
    chain input {
        type filter hook input priority 0;
        meta l4proto tcp counter name attempts drop
    }
}
"""

NAT_SECONDS, WORK_SECONDS = 20, 24
"""How long the router remembers a silent connection, and how long the slow server works."""

WITH_HOSTS = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')

WEBHOOK = """
import sys
from meshcron.domain.notices import Receiver
from meshcron.runtime.notify import http_client
from tests.integration.notify.messages import send
http_client.SECONDS_MAX += float(sys.argv[2])
sys.exit(send(Receiver(kind="webhook", to=sys.argv[1])) or 0)
"""
"""Sends a webhook to a URL. The second argument is added to its timeout."""


class Shop(BaseHTTPRequestHandler):
    """Records the first part of each path, which names the client. The response is an empty list of jobs."""

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        client = self.path.split("/")[1]
        if client not in self.server.clients:
            time.sleep(self.server.work_seconds)
        self.server.clients.add(client)
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"[]")

    do_GET = do_POST

    def log_message(self, *_):
        pass


@pytest.fixture
def network():
    with closing(Network("http")) as created:
        created.start()
        created.add("server", SERVER)
        yield created


@contextmanager
def serving(network, work_seconds=0):
    with ThreadPoolExecutor(1, initializer=enter, initargs=(network.namespace("server"),)) as inside:
        server = inside.submit(ThreadingHTTPServer, ("", 8080), Shop, bind_and_activate=False).result()
    with server:
        server.socket.bind((SERVER, 8080))  # server_bind would look up the machine's name
        server.socket.listen(socket.SOMAXCONN)
        server.clients, server.work_seconds = set(), work_seconds
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def clients(work_seconds=0):
    """The command and the standard input of each client."""
    curl = [required("curl"), "--disable", "--silent", "--show-error", "--keepalive-time", "15", "--data", "a=1"]
    return {
        "curl": ([*curl, f"{URL}/curl"], ""),
        "job": (HTTP_REQUEST, json.dumps({"method": "POST", "url": f"{URL}/job", "has_timeout": "true"})),
        "webhook": ([sys.executable, "-c", WEBHOOK, f"{URL}/webhook", str(work_seconds)], ""),
        "ls": ([sys.executable, "-m", "meshcron", "ls", "--json", "--url", f"{URL}/ls"], ""),
    }


def error_of(network, hosts, command, stdin, seconds):
    """Run a client with its own `/etc/hosts`. Returns "" if it has succeeded in time."""
    command = [*network.inside("client"), *WITH_HOSTS, hosts, *command]
    try:
        done = subprocess.run(
            command, input=stdin, cwd=ROOT, capture_output=True, text=True, timeout=seconds, check=False
        )
    except subprocess.TimeoutExpired:
        return "timeout"
    return f"{done.returncode}: {done.stdout}{done.stderr}" if done.returncode else ""


@pytest.mark.parametrize("client", ["curl", "job", "webhook", "ls"])
def test_a_host_whose_ipv6_addresses_drop_packets_is_reached_over_ipv4(network, tmp_path, client):
    network.add("client", "10.77.0.1")
    network.give("client", "2001:db8::1")
    for address in DEAD_ADDRESSES:
        network.give("server", address)
    run(*network.inside("server"), "nft", "-f", "-", stdin=DROP_IPV6)
    (hosts := tmp_path / "hosts").write_text("".join(f"{address} shop.test\n" for address in (*DEAD_ADDRESSES, SERVER)))
    with serving(network) as server:
        assert error_of(network, hosts, *clients()[client], seconds=25) == ""
    counter = subprocess.check_output([*network.inside("server"), "nft", "list counter ip6 firewall attempts"])
    assert (server.clients, b"packets 0 " in counter) == ({client}, False)


def test_a_response_arrives_although_the_work_outlasts_the_memory_of_a_nat(network, tmp_path):
    """curl without keep-alives shows that the router forgets a silent connection."""
    network.add("router", "10.77.0.1")
    network.plug("router", GATEWAY, card="eth1", cable="home")
    network.add_bare("client")
    network.plug("client", PRIVATE_ADDRESS, cable="home")
    run(*network.inside("client"), "ip", "route", "add", "default", "via", GATEWAY)
    run(*network.inside("router"), "nft", "-f", "-", stdin=MASQUERADE)
    for setting, value in (("ipv4/ip_forward", 1), ("netfilter/nf_conntrack_tcp_timeout_established", NAT_SECONDS)):
        run(*network.inside("router"), "tee", f"/proc/sys/net/{setting}", stdin=str(value))
    (hosts := tmp_path / "hosts").write_text(f"{SERVER} shop.test\n")
    commands = clients(WORK_SECONDS) | {"silent": (["curl", "--disable", "--no-keepalive", f"{URL}/silent"], "")}

    def error_of_client(name):
        return error_of(network, hosts, *commands[name], seconds=WORK_SECONDS + (3 if name == "silent" else 25))

    with serving(network, WORK_SECONDS) as server, ThreadPoolExecutor(len(commands)) as threads:
        errors = dict(zip(commands, threads.map(error_of_client, commands), strict=True))
    assert errors == {"curl": "", "job": "", "webhook": "", "ls": "", "silent": "timeout"}
    assert server.clients == set(commands)
