"""One request in the sender must not harm the others: floods, slow servers, a hanging lookup, an endless pattern."""

from __future__ import annotations

import os
import signal
import threading
from contextlib import suppress
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from meshcron.runtime.processes.sender import client
from tests.integration.agent.http_site import site
from tests.integration.runtime.http_stage import DONE, current_sender, paths_asked, request, start_sender, submit
from tests.integration.runtime.job_processes import alive

__all__ = ["site"]

pytestmark = pytest.mark.slow

MIB = 2**20
OK = b"HTTP/1.1 200 OK\r\n"
ENDLESS_PATTERN, ENDLESS_PATH = "(a+)+b$", "/letters"

RESPONSES = {
    "/endless": (OK + b"\r\n", b"x" * MIB),
    "/chunks": (OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\nx\r\n" * 1000),
    "/interim": (b"", b"HTTP/1.1 102 Processing\r\n\r\n" * 1000),
    "/slow": (OK + b"\r\n", b"x"),
}
"""For each path, the beginning of the response, and what is repeated without an end."""


class Troublemaker(StreamRequestHandler):
    def handle(self):
        path = self.rfile.readline().split()[1].decode()
        while self.rfile.readline().strip():
            pass
        self.server.connected.set()
        with suppress(ConnectionError):
            self.respond(path)
        self.server.disconnected.set()

    def respond(self, path):
        if path == ENDLESS_PATH:
            self.wfile.write(OK + b"\r\n" + b"a" * 100)
        elif path == "/gigabyte":
            self.wfile.write(OK + b"Content-Length: %d\r\n\r\n" % (1024 * MIB))
            for _ in range(1024):
                self.wfile.write(b"x" * MIB)
        elif path in RESPONSES:
            self.wfile.write(RESPONSES[path][0])
            while not self.server.closing.wait(0.1 if path == "/slow" else 0):
                self.wfile.write(RESPONSES[path][1])
        else:  # as a proxy, it never opens the tunnel
            self.rfile.read()


@pytest.fixture
def trouble():
    with ThreadingTCPServer(("127.0.0.1", 0), Troublemaker) as server:
        server.daemon_threads, server.url = True, f"http://127.0.0.1:{server.server_address[1]}"
        server.connected, server.disconnected, server.closing = (threading.Event() for _ in range(3))
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.closing.set()
        server.shutdown()


def peak_bytes(process):
    with Path(f"/proc/{process.pid}/status").open() as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM"))


def searching(sender):
    """The search processes that have computed for longer than a start and an ordinary search take."""
    return [child for child in sender.children() if child.cpu_times().user > 0.2]


async def assert_a_stop_ends_only_its_request(stage, site, sender):
    """While the request `a` is open, others must succeed: one with a pattern, and one that outlasts the stop."""
    await submit(stage, f"{site.url}/held", "held")
    assert await stage.output("", "other", **request(site.url, "d.ne")) == DONE
    assert "a" in stage.still_open()
    stage.processes.signal("a", force=False)
    ending = await stage.ended()
    assert (ending.exit_code, ending.signal) == (None, signal.SIGTERM)
    site.release.set()
    assert (await stage.ended("held")).output_tail == DONE
    assert current_sender(stage) == sender


@pytest.mark.parametrize("path", [*RESPONSES, "tunnel"])
def test_a_response_without_an_end_holds_up_no_other_request(play, site, trouble, path):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        before = peak_bytes(sender)
        if path == "tunnel":
            await submit(stage, "https://shop.invalid/", env={"https_proxy": trouble.url})
        else:
            await submit(stage, trouble.url + path, expect_body="y")
        await stage.until(trouble.connected.is_set)
        await assert_a_stop_ends_only_its_request(stage, site, sender)
        await stage.until(lambda: trouble.disconnected.is_set() and sender.num_threads() == 1)
        assert peak_bytes(sender) < before + 16 * MIB

    play(scenario)


def test_a_stopped_request_writes_nothing_about_its_broken_connection(play, site, monkeypatch):
    async def scenario(stage):
        await submit(stage, f"{site.url}/held")
        await stage.until(lambda: site.asked)
        stage.processes.signal("a", force=False)
        assert (await stage.ended()).output_tail == ""

    # The main thread pauses between the end of the connection and that of the output.
    pause = "import os, time; dup2 = os.dup2; os.dup2 = lambda *fds, **rest: time.sleep(0.1) or dup2(*fds, **rest); "
    monkeypatch.setattr(client, "_START", pause + client._START)
    play(scenario)


def test_a_response_of_a_gigabyte_is_not_kept_in_memory(play, site, trouble):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        before = peak_bytes(sender)
        await submit(stage, f"{trouble.url}/gigabyte", expect_body="x{3}")
        assert await stage.output("", "other", **request(site.url)) == DONE
        ending = await stage.ended()
        assert (ending.exit_code, ending.output_bytes > 1024 * MIB, ending.output_truncated) == (0, True, True)
        assert peak_bytes(sender) < before + 16 * MIB

    play(scenario)


def hang_lookups(monkeypatch, release, preamble=""):
    """Make the sender's lookup of `localhost` block until the named pipe `release` is opened for writing."""
    patch = (
        "import socket; lookup = socket.getaddrinfo; socket.getaddrinfo = lambda host, *rest: "
        f"(host == 'localhost' and open({str(release)!r}).close()) or lookup('127.0.0.1', *rest); "
    )
    os.mkfifo(release)
    monkeypatch.setattr(client, "_START", patch + client._START.replace("main(float", preamble + "main(float"))


def test_a_lookup_that_returns_after_the_stop_sends_nothing(play, site, monkeypatch, tmp_path):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        await submit(stage, site.url.replace("127.0.0.1", "localhost") + "/late")
        await assert_a_stop_ends_only_its_request(stage, site, sender)
        (tmp_path / "release").write_text("")
        await stage.until(lambda: sender.num_threads() == 1)
        assert sorted(paths_asked(site)) == ["/", "/held"]

    hang_lookups(monkeypatch, tmp_path / "release")
    play(scenario)


def test_a_sender_with_many_hanging_lookups_is_replaced(play, site, monkeypatch, tmp_path):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        for name in "abc":
            await submit(stage, "http://localhost/", name)
        await stage.until(lambda: sender.num_threads() == 4)
        for name in "abc":
            stage.processes.signal(name, force=False)
        await stage.until(lambda: not alive(sender.pid))
        assert await stage.output("", "next", **request(site.url)) == DONE

    hang_lookups(monkeypatch, tmp_path / "release", "main.__globals__['ABANDONED_MAX'] = 2; ")
    play(scenario)


@pytest.mark.parametrize("victim", ["request", "sender", "search"])
def test_a_pattern_without_an_end_holds_up_no_other_and_ends_with_its_request(play, site, trouble, victim):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        await submit(stage, trouble.url + ENDLESS_PATH, expect_body=ENDLESS_PATTERN)
        await stage.until(lambda: searching(sender))
        [search] = searching(sender)
        if victim == "request":
            await assert_a_stop_ends_only_its_request(stage, site, sender)
        elif victim == "sender":
            sender.kill()
            assert (await stage.ended()).signal == signal.SIGKILL
        else:
            search.kill()
            ending = await stage.ended()
            assert (ending.exit_code, ending.output_tail.endswith("the search process has died\n")) == (1, True)
        await stage.until(lambda: not alive(search.pid))

    play(scenario)


def test_a_search_process_is_reused_and_replaced_if_it_has_died(play, site):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        await stage.output("", "found", **request(site.url, "^d.ne$"))
        [search] = sender.children()
        assert (await stage.run("", "missing", **request(site.url, "d.ne."))).exit_code == 1
        assert sender.children() == [search]
        assert search.num_fds() <= 3
        search.kill()
        await stage.until(lambda: not alive(search.pid))
        await stage.output("", "again", **request(site.url, "d.ne"))

    play(scenario)


def test_a_request_that_gets_no_thread_fails_alone(play, site, monkeypatch):
    async def scenario(stage):
        ending = await stage.run("", **request(site.url))
        assert (ending.exit_code, "no more threads can be started" in ending.output_tail) == (1, True)
        assert (site.asked, alive(current_sender(stage).pid)) == ([], True)

    huge_stack = "main.__globals__['STACK_BYTES'] = sys.maxsize // 4096 * 4096; main(float"
    monkeypatch.setattr(client, "_START", client._START.replace("main(float", huge_stack))
    play(scenario)


def test_a_sender_that_is_short_of_descriptors_is_replaced(play, site, monkeypatch):
    async def scenario(stage):
        sender = await start_sender(stage, site)
        names = [f"n{number}" for number in range(15)]
        for count, name in enumerate(names, 1):
            await submit(stage, f"{site.url}/held", name)
            await stage.until(lambda count=count: len(site.asked) == count)
        site.release.set()
        assert [(await stage.ended(name)).exit_code for name in names] == [0] * len(names)
        await stage.until(lambda: not alive(sender.pid))

    limit = "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64)); "
    monkeypatch.setattr(client, "_START", limit + client._START)
    play(scenario)


def test_a_burst_of_slow_requests_does_not_use_up_the_descriptors_of_a_sender(play, site, monkeypatch):
    """The agent hands them over before the sender has read the first, so only the agent can count them."""

    async def scenario(stage):
        sender = await start_sender(stage, site)
        names = [f"n{number}" for number in range(30)]
        os.kill(sender.pid, signal.SIGSTOP)
        try:
            for name in names:
                await submit(stage, f"{site.url}/held", name)
        finally:
            os.kill(sender.pid, signal.SIGCONT)
        await stage.until(lambda: len(site.asked) == len(names) or len(stage.still_open()) < len(names))
        site.release.set()
        assert [(await stage.ended(name)).exit_code for name in names] == [0] * len(names)

    limit = "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100)); "
    monkeypatch.setattr(client, "_START", limit + client._START)
    play(scenario)
