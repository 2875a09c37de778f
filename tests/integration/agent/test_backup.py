"""`backup` and `restore` with a real agent. The commands run in this process, which saves their start-up time."""

from __future__ import annotations

import io
import json
import queue
import shutil
import socket
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from meshcron.formats import backup
from meshcron.net.keys import read_key
from meshcron.runtime.credentials import new_key
from meshcron.runtime.recovery import marker
from meshcron.store import restored
from tests.integration.agent.commands import cli, restore
from tests.integration.agent.real_agent import RealAgent, contents, refusal, until_there, wait_for
from tests.integration.agent.ticks import Ticks

pytestmark = pytest.mark.slow

PASSPHRASE = "correct h\u00f6rse"


@pytest.fixture
def start():
    """A function that starts an agent on a directory. The agents are killed after the test."""
    with ExitStack() as stack:

        def started(directory):
            agent = RealAgent(directory, "--notify-local", "127.0.0.1")
            stack.callback(lambda: agent.running and agent.kill())
            agent.start()
            return agent

        yield started


@pytest.fixture
def hook():
    """A webhook server, with its URL and a queue of the request bodies that it received."""
    bodies = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.put(self.rfile.read(int(self.headers["Content-Length"])).decode())
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield SimpleNamespace(url=f"http://127.0.0.1:{server.server_port}/hook", bodies=bodies)
        server.shutdown()


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """Two backups of a cluster that has stopped: `sealed` has a passphrase, and `plain` has none."""
    directory = tmp_path_factory.mktemp("saved")
    files = SimpleNamespace(sealed=directory / "sealed", plain=directory / "plain", passphrase=directory / "passphrase")
    files.passphrase.write_text(PASSPHRASE + "\n")
    agent = RealAgent(directory / "data")
    agent.start()
    try:
        agent.add("kept")
        cli("backup", files.sealed, "--data-dir", agent.directory, "--passphrase-file", files.passphrase)
        files.printed = cli("backup", files.plain, "--data-dir", agent.directory)
    finally:
        agent.stop()
    files.directory, files.key_file = agent.directory, agent.directory / "cluster.key"
    files.fingerprint = read_key(files.key_file).fingerprint
    return files


def rewritten(saved, target, change):
    """A valid backup with a changed manifest."""
    key, reader = (
        read_key(saved.key_file).derive(backup.LABEL),
        backup.Reader(io.BytesIO(saved.plain.read_bytes()).read),
    )
    manifest, chunks = backup.decrypted(key, reader.blocks())
    target.write_bytes(b"".join(backup.file_of(reader.header, backup.encrypted(key, change(manifest), chunks))))
    return target


def test_restore_brings_back_all_data_and_repeats_no_run(agent, tmp_path, start, hook):
    """A backup is taken while three runs are unfinished: one is running, one waits for a lock, and one waits for a
    retry. The restore brings back all data. The three runs are recorded as `lost`, and do not start again."""
    ticks, starts = Ticks(agent, tmp_path / "ticks"), tmp_path / "starts"
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "open sesame"})
    agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "every_job": False})
    (tmp_path / "days").write_text("2099-12-24\n")
    cli("calendar", "set", "holidays", tmp_path / "days", "--data-dir", agent.directory)
    token = agent.call("POST", "/v1/tokens", {"name": "ci", "role": "viewer"})
    agent.add("secret", 'test "$PASSWORD" = "open sesame" && seq 3000', secrets={"PASSWORD": "variable"})
    agent.call("POST", "/v1/jobs/secret/run?wait=20")
    agent.add("running", f"echo running >>{starts}; {until_there(tmp_path / 'go')}", lock="db", retries=2)
    agent.add("waiting", f"echo waiting >>{starts}", lock="db")
    agent.add("retrying", f"echo retrying >>{starts}; false", retries=1, retry_delay="1h")
    for name in ("running", "waiting", "retrying"):
        agent.call("POST", f"/v1/jobs/{name}/run")
    wait_for(lambda: [one["status"] for one in agent.executions("retrying")] == ["failed"], "the first attempt")
    ticks.begin()
    paths = ("/v1/export", "/v1/secrets", "/v1/calendars", "/v1/notify", "/v1/executions/secret")
    before, audit = [agent.call("GET", path) for path in paths], agent.call("GET", "/v1/audit")
    file, passphrase = tmp_path / "backup", tmp_path / "passphrase"
    passphrase.write_text(PASSPHRASE)
    taken = json.loads(cli("backup", file, "--passphrase-file", passphrase, "--data-dir", agent.directory, "--json"))
    assert agent.call("GET", "/v1/")["mesh"]["last_backup"] == taken["taken_at"]
    assert (file.stat().st_mode & 0o777, file.stat().st_size) == (0o600, taken["bytes"])
    assert b"mk1-" not in file.read_bytes()
    agent.call("DELETE", f"/v1/tokens/{token['id']}")
    (tmp_path / "go").touch()
    ticks.wait_for_more(2)
    wait_for(lambda: "waiting" in starts.read_text(), "the run that waited")
    agent.kill()

    printed = restore(file, tmp_path / "new", "--passphrase-file", passphrase, "--yes")
    assert "jobs: 5, " in printed
    assert "secrets: 1, receivers: 1, calendars: 1, tokens: 2" in printed
    assert "revoked after the backup work again" in printed
    new = start(tmp_path / "new")
    assert [new.call("GET", path) for path in paths] == before
    assert new.call("GET", "/v1/audit")[-len(audit) :] == audit
    assert new.call("GET", "/v1/")["mesh"]["last_backup"] == taken["taken_at"]
    assert type(new.client)(new.client.port, token["token"])("GET", "/v1/jobs").status == 200
    new.call("POST", "/v1/jobs/secret/run?wait=20")
    assert [one["status"] for one in new.executions("secret")] == ["success"] * 2
    cli("notify", "test", "ops", "--data-dir", new.directory)
    ticks.wait_for_more(1)
    assert set(ticks.starts().values()) == {1}
    assert sorted(starts.read_text().split()) == ["retrying", "running", "waiting"]
    for name in ("running", "waiting", "retrying"):
        assert (new.executions(name)[-1]["status"], new.executions(name)[-1]["reason"]) == ("lost", "recovered")
        assert new.call("GET", f"/v1/jobs/{name}/runs") == []
    assert ("lost", "recovered") in {(one["status"], one["reason"]) for one in new.executions("tick")}
    new.kill()
    new.start()  # the restored files pass the checks of a start after a crash
    assert new.call("GET", "/v1/export") == before[0]


def test_the_jobs_of_the_only_machine_run_after_a_restore_under_another_name(agent, tmp_path):
    """`add` pins a job to the only machine, and its replacement often has another host name."""
    file, starts = tmp_path / "backup", tmp_path / "starts"
    for name, options in ("pinned", ()), ("alone", ("--standalone",)):
        command = f'echo "{name} $MESHCRON_AGENT" >>{starts}'
        cli("add", name, "@every 1s", *options, "--data-dir", agent.directory, "--", command)
    cli("backup", file, "--data-dir", agent.directory)
    agent.kill()

    printed = restore(file, tmp_path / "new", "--key-file", agent.directory / "cluster.key", "--yes")
    assert "Move the jobs of one to this machine." in printed
    successor = RealAgent(tmp_path / "new", "--name", "nas")
    successor.start()
    try:
        expected = {"pinned nas", "alone nas"}
        wait_for(lambda: starts.exists() and expected <= set(starts.read_text().splitlines()), "runs on the successor")
        assert [job["tags"] for job in successor.call("GET", "/v1/jobs")] == [{"meshcron.host": "nas"}] * 2
    finally:
        successor.stop()


def test_a_restore_drill_does_not_disturb_the_running_cluster(agent, tmp_path, start, hook):
    """While the original cluster runs, a normal restore is refused. A copy restored with `--as-new-cluster` starts no
    scheduled run and sends no notification until it is resumed."""
    starts, file, key_file = tmp_path / "starts", tmp_path / "backup", agent.directory / "cluster.key"
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "open sesame"})
    agent.call("POST", "/v1/notify", {"name": "ops", "to": hook.url, "on": ["failure", "missed"]})
    agent.add("boot", f"echo boot >>{starts}", "@reboot")
    agent.add("tick", f'echo "$MESHCRON_AGENT" >>{starts}', "* * * * * *", notify={"to": []})
    for name in ("in-drill", "resumed"):
        agent.add(name, 'test "$PASSWORD" = "open sesame" && exit 7', secrets={"PASSWORD": "variable"})
    cli("backup", file, "--data-dir", agent.directory)
    production = agent.call("GET", "/v1/")["mesh"]
    assert "still runs on one" in restore(file, tmp_path / "drill", "--key-file", key_file, "--yes", code=1)
    assert "stop that agent" in restore(file, agent.directory, "--yes", "--as-new-cluster", code=1)
    assert not (tmp_path / "drill").exists()

    restore(file, tmp_path / "drill", "--key-file", key_file, "--yes", "--as-new-cluster")
    drill = RealAgent(tmp_path / "drill", "--name", "drill", "--notify-local", "127.0.0.1")
    drill.start()
    try:
        mesh = drill.call("GET", "/v1/")["mesh"]
        assert (mesh["paused"], mesh["members"], mesh["jobs"], mesh["last_backup"]) == (True, 1, 4, None)
        assert not {mesh["cluster"], mesh["fingerprint"]} & {production["cluster"], production["fingerprint"]}
        drill.add("new", notify={"to": ["ops"]})
        drill.call("POST", "/v1/jobs/in-drill/run?wait=20")
        assert drill.executions("in-drill")[-1]["exit_code"] == 7
        drill.stop()
        drill.start()
        drill.call("POST", "/v1/jobs/in-drill/run?wait=20")
        wait_for(lambda: drill.executions("tick")[-1]["status"] == "skipped", "a paused tick")
        assert set(starts.read_text().split()) == {"one"}
        cli("resume", "--data-dir", drill.directory)
        drill.call("POST", "/v1/jobs/resumed/run?wait=20")
        first = hook.bodies.get(timeout=20)
        assert ("resumed" in first, "in-drill" in first, "boot" in first) == (True, False, False)
    finally:
        drill.kill()
    after = agent.call("GET", "/v1/")["mesh"]
    assert [after[key] for key in ("members", "term", "generation", "warnings")] == [1, production["term"], 0, []]


def test_a_failed_backup_changes_nothing(agent, tmp_path, monkeypatch):
    """After a failed backup, the earlier backup file is intact, no partial file is left, and the cluster records no
    backup."""
    directory, passphrase = tmp_path / "backups", tmp_path / "passphrase"
    directory.mkdir()
    passphrase.write_text(PASSPHRASE)
    (file := directory / "nightly").write_bytes(backup.MAGIC + b"earlier")
    (tmp_path / "editor").write_text(agent.call("POST", "/v1/tokens", {"name": "e", "role": "editor"})["token"])
    (tmp_path / "other.key").write_text(new_key().text)
    other_key = ("--passphrase-file", passphrase, "--key-file", tmp_path / "other.key")

    def failed(*arguments, code):
        return cli("backup", *arguments, "--data-dir", agent.directory, code=code)

    assert "role admin" in failed(file, "--token-file", tmp_path / "editor", code=5)
    assert "needs the cluster key" in failed(file, *other_key, code=2)
    with monkeypatch.context() as patched:  # as in a job, on a machine without an agent and a key
        patched.setenv("MESHCRON_PARENT_JOB", "dump")
        patched.setenv("MESHCRON_DATA_DIR", str(directory))
        patched.setenv("MESHCRON_TOKEN", agent.token)
        assert "this machine has none" in cli("backup", file, "--url", agent.url, *other_key[:2], code=2)
    assert "No such file" in failed(directory / "missing/file", code=1)
    assert "not a regular file" in failed(directory, code=2)
    assert "is not a backup" in failed(passphrase, code=2)
    with monkeypatch.context() as patched:
        patched.setattr("os.fsync", lambda _: (_ for _ in ()).throw(OSError(28, "No space left on device")))
        assert "No space left" in failed(file, code=1)
    with monkeypatch.context() as patched:
        exactly = backup.Reader._exactly
        patched.setattr(backup.Reader, "_exactly", lambda self, size: exactly(self, size + (size == 32)))
        assert "was interrupted" in failed(file, code=1)
    assert {one.name: one.read_bytes() for one in directory.iterdir()} == {"nightly": backup.MAGIC + b"earlier"}
    assert agent.client("PUT", "/v1/backup/last", {"taken_at": "2999-01-01T00:00:00Z"}).status == 400
    assert agent.call("GET", "/v1/")["mesh"]["last_backup"] is None


def test_restore_refuses_a_bad_file_or_key_before_changing_anything(saved, tmp_path):
    data, file, directory = saved.sealed.read_bytes(), tmp_path / "file", tmp_path / "data"
    shutil.copytree(saved.directory, directory)
    (directory / "cluster.key").write_text(new_key().text)
    before = contents(directory)
    sealed_at = data.index(b'"sealed":"') + 12
    for wrong, why in (
        (data[:-1], "truncated"),
        (data[: len(data) // 2], "truncated"),
        (data[:-99] + bytes([data[-99] ^ 1]) + data[-98:], "damaged"),
        (data[:sealed_at] + (b"B" if data[sealed_at] == ord("A") else b"A") + data[sealed_at + 1 :], "damaged"),
        (b"", "empty"),
    ):
        file.write_bytes(wrong)
        assert f"{file}: is {why}" in restore(file, directory, "--passphrase-file", saved.passphrase, "--yes", code=1)
    (tmp_path / "wrong").write_text("wrong")
    assert "passphrase is wrong" in restore(saved.sealed, directory, "--passphrase-file", tmp_path / "wrong", code=1)
    assert saved.fingerprint in saved.printed
    for more in ((), ("--key-file", directory / "cluster.key"), ("--passphrase-file", saved.passphrase)):
        assert f"needs the cluster key {saved.fingerprint}" in restore(saved.plain, directory, *more, "--yes", code=1)
    right = ("--key-file", saved.key_file)
    assert "confirm the plan with --yes" in restore(saved.plain, directory, *right, code=2)
    assert "never replaces data" in restore(saved.plain, directory, *right, "--as-new-cluster", "--yes", code=1)
    assert "meshcron recover" in restore(saved.directory, directory, code=2)
    newer = rewritten(saved, file, lambda manifest: replace(manifest, protocol=99))
    assert "newer meshcron" in restore(newer, directory, *right, "--yes", code=1)
    assert contents(directory) == before


def test_restore_is_refused_if_an_environment_variable_would_override_the_restored_cluster_key(
    saved, tmp_path, monkeypatch
):
    arguments = (saved.plain, tmp_path / "data", "--key-file", saved.key_file, "--yes")
    monkeypatch.setenv("MESHCRON_KEY", new_key().text)
    assert "unset MESHCRON_KEY" in restore(*arguments, code=1)
    monkeypatch.setenv("MESHCRON_KEY", saved.key_file.read_text())
    assert "a drill needs a new key" in restore(*arguments, "--as-new-cluster", code=1)


def test_restore_is_refused_while_a_join_port_of_the_old_cluster_is_open(saved, tmp_path):
    """A backup lists the join ports of its cluster. One of them is open, but does not accept the backup's cluster key.
    The original cluster may still be running with a new key, so the restore is refused."""
    with socket.create_server(("127.0.0.1", 0)) as gate:
        file = rewritten(saved, tmp_path / "file", lambda manifest: replace(manifest, gates=(gate.getsockname(),)))
        assert "with a new key" in restore(file, tmp_path / "data", "--key-file", saved.key_file, "--yes", code=1)


def test_an_interrupted_restore_starts_no_agent_and_can_be_repeated(saved, tmp_path, monkeypatch, start):
    directory = tmp_path / "data"
    shutil.copytree(saved.directory, directory)
    before = contents(directory)
    file = rewritten(saved, tmp_path / "file", lambda manifest: replace(manifest, gates=()))

    def full(*_):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(restored, "settle", full)
        assert "No space left" in restore(file, directory, "--yes", code=1)
    assert contents(directory) == before
    with monkeypatch.context() as patched:
        patched.setattr(marker, "begin_recovery", full)
        restore(file, directory, "--yes", code=1)
    assert "a restore was interrupted" in refusal(directory)
    restore(file, directory, "--yes")
    assert start(directory).jobs() == ["kept"]
    assert before["database"] in [contents(one)["database"] for one in directory.glob("set-aside-*")]


@pytest.mark.named
def test_backups_from_before_and_after_a_key_rotation_can_be_restored(agent, tmp_path, start):
    """The older backup needs the old key, which the agent has saved. After either restore, the secret works."""
    agent.call("PUT", "/v1/secrets/PASSWORD", {"value": "open sesame"})
    agent.add("secret", 'test "$PASSWORD" = "open sesame"', secrets={"PASSWORD": "variable"})
    (passphrase := tmp_path / "passphrase").write_text(PASSPHRASE)
    here, key_file = ("--data-dir", agent.directory), agent.directory / "cluster.key"
    old = json.loads(cli("backup", tmp_path / "before", *here, "--json"))["fingerprint"]
    cli("key", "rotate", *here, "--yes")
    cli("backup", tmp_path / "after", *here, "--passphrase-file", passphrase)
    new = read_key(key_file).fingerprint
    old_key = ("--key-file", agent.directory / f"old-keys/{old}.key")
    assert "with a new key" in restore(tmp_path / "before", tmp_path / "new", *old_key, "--yes", code=1)
    agent.stop()
    assert f"old-keys/{old}.key" in restore(tmp_path / "before", tmp_path / "new", "--key-file", key_file, code=1)
    for file, more, fingerprint in (("before", (), old), ("after", ("--passphrase-file", passphrase), new)):
        restore(tmp_path / file, agent.directory, *more, "--yes")
        again = start(agent.directory)
        again.call("POST", "/v1/jobs/secret/run?wait=20")
        assert [one["status"] for one in again.executions("secret")] == ["success"]
        assert again.call("GET", "/v1/")["mesh"]["fingerprint"] == fingerprint
        again.stop()
