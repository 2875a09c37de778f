"""The fork server of http jobs, with real processes: which jobs it takes, and each of its processes killed at each
step."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import ssl
import subprocess
import sys

import psutil
import pytest
from msgspec import UNSET

from meshcron.core.events import ProcessCancelled
from meshcron.domain.model import Launch, Limits
from meshcron.runtime.processes.forks import client
from meshcron.runtime.processes.forks.offer import can_fork
from meshcron.runtime.processes.launch import RunAsPolicy
from tests.integration.agent.http_site import serving, site
from tests.integration.runtime.http_paths import FORK, PROGRAM, forks_of
from tests.integration.runtime.job_processes import alive, barrier, open_the_barrier

__all__ = ["site"]

pytestmark = pytest.mark.slow


def request(url, **fields):
    return {"executor": "http", "payload": json.dumps({"url": url}), **fields}


async def warm(stage, site):
    """Run the job that starts the server, as if another had just run. Returns the server, without senders."""
    site.traces = True
    stage.processes._starts._planner.fork_server.count_job()
    await stage.output("", "warm", **request(site.url))
    assert site.paths == [FORK]
    site.asked.clear()
    site.paths.clear()
    await stage.until(lambda: [one.children() for one in forks_of(os.getpid())] == [[]])
    return forks_of(os.getpid())[0]


async def spawned(stage, url, **fields):
    stage.launch("", **request(url, **fields))
    await stage.until(lambda: "a" in stage.processes._running)


async def sender_of(stage, server):
    """Wait for the only sender, until it has left the server's session."""
    await stage.until(lambda: [os.getsid(one.pid) == one.pid for one in server.children()] == [True])
    return server.children()[0]


def test_the_server_starts_with_the_second_job_and_exits_when_idle(play, site, monkeypatch):
    site.traces = True

    async def scenario(stage):
        await stage.output("true", "command")
        first = await stage.run("", "first", **request(site.url))
        assert not forks_of(os.getpid())
        second = await stage.run("", "second", **request(site.url))
        assert first.output_tail == second.output_tail == "HTTP 200 OK\ndone\n"
        assert second.usage.peak_memory_bytes > 2**20
        await stage.until(lambda: not forks_of(os.getpid()))
        await stage.output("", "third", **request(site.url))
        monkeypatch.setattr(client, "IDLE_SECONDS", 0)
        await stage.output("", "rare", **request(site.url))
        assert site.paths == [PROGRAM, FORK, FORK, PROGRAM]

    monkeypatch.setattr(client, "_START", client._START.replace("float(sys.argv[2])", "1"))
    play(scenario)


def test_a_forked_run_has_the_cpu_time_of_its_sender(play, site):
    async def scenario(stage):
        await warm(stage, site)
        stage.launch("", executor="http", payload=json.dumps({"url": f"{site.url}/held", "expectBody": "x"}))
        await stage.until(lambda: site.asked and "a" in stage.processes._running)
        offer = stage.processes._running["a"].offer
        shells = []
        add = offer.with_sender
        offer.with_sender = lambda usage: shells.append(usage) or add(usage)
        site.release.set()
        ending = await stage.ended()
        assert ending.exit_code == 1
        assert ending.usage.cpu_us > shells[0].cpu_us > 0

    play(scenario)


@pytest.mark.parametrize(
    ("fields", "name", "is_forked"),
    [
        ({}, "https_proxy", True),
        ({"nice": 1}, "A", False),
        ({"limits": Limits(processes=9)}, "A", False),
        ({"limits": Limits(memory_bytes=2**30)}, "A", False),
        ({"payload": '{"tlsCertificateFile":"a"}'}, "A", False),
        ({"payload": '{"body":"${PWD}"}'}, "A", False),
        *(({}, name, False) for name in ("SSL_CERT_DIR", "OPENSSL_CONF", "LD_PRELOAD", "RES_OPTIONS", "LANG", "TMOUT")),
    ],
)
def test_a_job_that_a_fork_would_run_differently_is_not_forked(fields, name, is_forked):
    plain = {"shell": True, "env": {}, "cwd": "", "run_as_user": "", "payload": "{}", "nice": 0, "limits": Limits()}
    assert can_fork(Launch(execution_id="a", command="", **plain | fields), {name: "1"}) == is_forked


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root can become another user")
def test_a_job_of_another_user_is_not_passed_to_the_server(play, site):
    async def scenario(stage):
        await warm(stage, site)
        stage.processes._starts._planner.fork_server.submit = submitted.append
        await stage.run("", "other", **request(site.url, run_as_user="nobody"))
        assert not submitted
        await stage.output("", "own", **request(site.url))
        assert len(submitted) == 1

    submitted = []
    play(scenario, RunAsPolicy(("nobody",)))


def test_a_sender_has_only_the_variables_of_its_job(play, site, monkeypatch):
    async def scenario(stage):
        server = await warm(stage, site)
        await stage.output("", "a", **request(site.url + "/${V}", env={"http_proxy": proxy.url, "V": "sesame"}))
        await stage.output("", "b", **request(site.url + "/${V}"))
        assert ([one[1] for one in proxy.asked], [one[1] for one in site.asked]) == ([f"{site.url}/sesame"], ["/${V}"])
        assert proxy.paths == site.paths == [FORK]
        assert not server.environ()

    with serving() as proxy:
        proxy.traces = True
        monkeypatch.setenv("http_proxy", proxy.url)
        play(scenario)


@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_a_job_in_the_queue_of_a_failed_server_falls_back(play, site, monkeypatch, fault):
    async def scenario(stage):
        server = await warm(stage, site)
        server.suspend()
        with monkeypatch.context() as patch:
            patch.setattr(client, "FROZEN_SECONDS", 0.2 if fault == "frozen" else 60)
            await spawned(stage, site.url)
            if fault == "killed":
                server.kill()
            ending = await stage.ended()
        assert (ending.exit_code, ending.output_tail, alive(server.pid)) == (0, "HTTP 200 OK\ndone\n", False)
        await stage.output("", "next", **request(site.url))
        assert site.paths == [PROGRAM, FORK]

    play(scenario)


def test_a_server_that_keeps_running_without_progress_is_killed_after_the_longer_limit(play, site, monkeypatch):
    async def scenario(stage):
        stage.processes._starts._planner.fork_server.count_job()
        await spawned(stage, site.url)
        [server] = forks_of(os.getpid())
        await stage.until(lambda: server.cpu_times().user > client.CHECK_SECONDS)
        monkeypatch.setattr(client, "FROZEN_SECONDS", 0)
        await asyncio.sleep(3 * client.CHECK_SECONDS)
        assert (site.asked, alive(server.pid)) == ([], True)
        monkeypatch.setattr(client, "BUSY_SECONDS", 0)
        assert ((await stage.ended()).exit_code, len(site.asked), alive(server.pid)) == (0, 1, False)

    monkeypatch.setattr(client, "FROZEN_SECONDS", 600)
    monkeypatch.setattr(client, "BUSY_SECONDS", 600)
    monkeypatch.setattr(client, "_START", "while 'forks.server import': pass")
    play(scenario)


def test_an_old_server_is_replaced(play, site, monkeypatch):
    async def scenario(stage):
        server = await warm(stage, site)
        monkeypatch.setattr(client, "LIFETIME_SECONDS", 0)
        await stage.output("", **request(site.url))
        await stage.until(lambda: not alive(server.pid))
        assert site.paths == [FORK]

    play(scenario)


def test_a_server_that_cannot_start_is_not_started_for_every_job(play, site, monkeypatch, tmp_path):
    async def scenario(stage):
        stage.processes._starts._planner.fork_server.count_job()
        for name in "ab":
            assert await stage.output("", name, **request(site.url)) == "HTTP 200 OK\ndone\n"
        assert (len(site.asked), (tmp_path / "starts").read_text()) == (2, "x")

    monkeypatch.setattr(client, "_START", f"open({str(tmp_path / 'starts')!r}, 'a').write('x')")
    play(scenario)


@pytest.mark.parametrize("force", [False, True])
def test_a_job_that_is_stopped_in_the_queue_never_sends(play, site, monkeypatch, force):
    async def scenario(stage):
        server = await warm(stage, site)
        monkeypatch.setattr(client, "FROZEN_SECONDS", 60)
        server.suspend()
        await spawned(stage, f"{site.url}/stopped")
        stage.processes.signal("a", force)
        await stage.until(lambda: "a" not in stage.processes._running or stage.processes._running["a"].over)
        server.resume()
        assert (await stage.ended()).signal == (signal.SIGKILL if force else signal.SIGTERM)
        await stage.output("", "next", **request(site.url))
        await stage.until(lambda: not server.children())
        assert [one[1] for one in site.asked] == ["/"]

    play(scenario)


@pytest.mark.parametrize(("victim", "paths"), [("sender", [PROGRAM]), ("server", [FORK]), ("job", [])])
def test_a_kill_at_the_start_barrier_sends_at_most_one_request(play, site, victim, paths):
    async def scenario(stage):
        server = await warm(stage, site)
        await spawned(stage, site.url, barrier=barrier(30))
        sender = await sender_of(stage, server)
        if victim == "job":
            stage.processes.cancel("a")
            await stage.event(ProcessCancelled)
        else:
            (sender if victim == "sender" else server).kill()
        assert not site.asked
        open_the_barrier()
        if victim != "job":
            assert (await stage.ended()).output_tail == "HTTP 200 OK\ndone\n"
        await stage.until(lambda: not alive(sender.pid))
        assert site.paths == paths

    play(scenario)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
@pytest.mark.parametrize("victim", ["sender", "server", "job"])
def test_a_kill_after_the_request_repeats_nothing_and_gives_no_false_success(play, site, victim, number):
    async def scenario(stage):
        server = await warm(stage, site)
        await spawned(stage, f"{site.url}/held")
        await stage.until(lambda: site.asked)
        sender = await sender_of(stage, server)
        if victim == "server":
            server.send_signal(number)
            await stage.until(lambda: not alive(server.pid))
            site.release.set()
        elif victim == "sender":
            sender.send_signal(number)
        else:
            sender.suspend()  # it needs no cooperation
            stage.processes.signal("a", force=number == signal.SIGKILL)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == ((0, None) if victim == "server" else (None, number))
        assert (ending.usage is UNSET) == (victim != "server")
        await stage.until(lambda: not alive(sender.pid))
        assert site.paths == [FORK]

    play(scenario)


def test_each_request_of_a_burst_arrives_once_and_no_descriptor_is_left(play, site):
    async def scenario(stage):
        await warm(stage, site)
        site.traces, before = False, psutil.Process().num_fds()
        names = [stage.launch("", f"n{n}", **request(f"{site.url}/n{n}")) for n in range(5)]
        for name in names:
            assert (await stage.ended(name)).usage.peak_memory_bytes  # only a sender reports so small a peak
            stage.processes.forget(name)
        assert sorted(one[1] for one in site.asked) == [f"/{name}" for name in names]
        await stage.until(lambda: psutil.Process().num_fds() <= before)

    play(scenario)


def test_no_server_takes_a_job_after_an_upgrade_of_the_files(play, site, monkeypatch, tmp_path):
    async def scenario(stage):
        server = await warm(stage, site)
        source.write_text("new")
        await stage.output("", **request(site.url))
        await stage.until(lambda: not alive(server.pid))
        assert (site.paths, forks_of(os.getpid())) == ([PROGRAM], [])

    (source := tmp_path / "module.py").write_text("old")
    monkeypatch.setattr(client, "SOURCES", (*client.SOURCES, str(source)))
    play(scenario)


def test_the_check_for_an_upgrade_covers_all_code_of_the_server():
    show = "print(*(module.__file__ for name, module in sys.modules.items() if name.startswith('meshcron')))"
    command = [sys.executable, "-I", "-S", "-c", client._START.replace("main(float(sys.argv[2]))", show)]
    files = subprocess.check_output([*command, client.PACKAGE.parent], text=True).split()
    assert {file for file in files if "__init__" not in file} == {str(client.PACKAGE / one) for one in client.SOURCES}


def test_changes_of_the_ca_bundle_and_of_openssl_take_effect_at_once(play, site, monkeypatch, tmp_path):
    async def scenario(stage):
        server = await warm(stage, site)
        for name, code in (("site", 0), ("other", 1)):
            bundle.write_bytes((tmp_path / name).read_bytes())
            ending = await stage.run("", name, **request(secure.url))
            assert (ending.exit_code, bool(ending.usage.peak_memory_bytes)) == (code, True)
        (tmp_path / "openssl.cnf").touch()
        await stage.output("", **request(site.url))
        await stage.until(lambda: not alive(server.pid))
        assert site.paths == [PROGRAM]

    new = "openssl req -x509 -newkey ed25519 -nodes -addext subjectAltName=IP:127.0.0.1"
    for name in ("site", "other"):
        arguments = f"{new} -subj /CN={name} -keyout {name}.key -out {name}".split()
        subprocess.run(arguments, cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "site", tmp_path / "site.key")
    (bundle := tmp_path / "bundle").write_bytes((tmp_path / "other").read_bytes())
    monkeypatch.setattr(client, "_START", f"import os; os.environ['SSL_CERT_FILE'] = '{bundle}'; {client._START}")
    with serving(tls) as secure:
        play(scenario)
