"""Notifications of real agents, to a mail server and a web server on loopback."""

from __future__ import annotations

import json
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from tests.integration.agent.real_agent import RealAgent, meshcron, wait_for
from tests.integration.mesh.real_cluster import RealCluster, three_voters
from tests.integration.notify.loopback import Hook, Mailbox
from tests.integration.notify.services import Healthchecks
from tests.shared_cluster import SharedCluster

pytestmark = pytest.mark.slow

OPS = "ops@example.org"
NIGHT = "night@example.org"


@pytest.fixture(scope="module")
def box() -> Iterator[Mailbox]:
    with Mailbox() as running:
        yield running


@pytest.fixture(scope="module")
def hook() -> Iterator[Hook]:
    with Hook() as running:
        yield running


@pytest.fixture(scope="module")
def shared(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, box: Mailbox, hook: Hook
) -> Iterator[SharedCluster[RealCluster]]:
    @contextmanager
    def build() -> Iterator[RealCluster]:
        with three_voters(tmp_path_factory.mktemp("notify"), "--notify-local", "127.0.0.1") as real:
            add_receivers(real.leader, box, hook)
            yield real

    with SharedCluster(request.session, build) as made:
        yield made


@pytest.fixture
def cluster(shared: SharedCluster[RealCluster]) -> RealCluster:
    """Three voters, which notify `ops` by mail and `chat` by a webhook."""
    return shared.get()


def add_receivers(agent: RealAgent, box: Mailbox, hook: Hook) -> None:
    """Adds the receivers `ops` and `chat` with the CLI."""
    for args in (["ops", OPS, "--server", f"smtp://127.0.0.1:{box.port}"], ["chat", hook.url]):
        result = meshcron("notify", "add", *args, "--data-dir", agent.directory)
        assert result.returncode == 0, result.stderr


def test_notify_test_sends_a_mail_from_every_agent_that_can_become_leader(cluster: RealCluster, box: Mailbox) -> None:
    """`notify test` is run on a follower, and each of the three voters sends its own test mail."""
    before = len(box.mails)
    result = meshcron("notify", "test", "ops", "--data-dir", cluster.followers[0].directory)
    assert result.returncode == 0, result.stderr
    assert [line.partition(":")[0] for line in result.stdout.splitlines()] == ["one", "three", "two"]
    mails = box.mails[before:]
    assert {mail["Subject"] for mail in mails} == {"Test from one", "Test from two", "Test from three"}
    assert len({mail["Message-ID"] for mail in mails}) == 3


def test_a_failure_and_its_recovery_are_each_notified_once(cluster: RealCluster, box: Mailbox, hook: Hook) -> None:
    """A failed backup causes one mail and one webhook, and the next successful run causes one more of each. Only the
    failure mail contains the job's description, as plain text."""
    mails, requests = len(box.mails), len(hook.requests)
    repaired = cluster.directory / "repaired"
    command = f"echo copying; test -e {repaired} || {{ echo no space left; exit 11; }}"
    notes = "<b>Plug in</b> the [disk](x) @everyone\r\n.\rRead more: x\u202e\n"
    cluster.leader.add("backup", command, tags={"role": "db"}, description=notes)
    cluster.leader.call("POST", "/v1/jobs/backup/run?wait=20")
    box.wait(mails + 1)
    hook.wait(requests + 1)
    repaired.touch()
    cluster.leader.call("POST", "/v1/jobs/backup/run?wait=20")
    box.wait(mails + 2)
    hook.wait(requests + 2)
    cluster.leader.call("POST", "/v1/jobs/backup/run?wait=20")  # this run must not cause a third notification
    failed, recovered = box.mails[mails:]
    assert (failed["Subject"], recovered["Subject"]) == ("backup failed on three", "backup recovered")
    assert "Reason: exit code 11\n" in failed.get_content()
    assert "  no space left\n" in failed.get_content()
    shown = "\nDescription:\n  <b>Plug in</b> the [disk](x) @everyone\n  .\n  Read more: x\n\n"
    assert (failed.get_content_type(), shown in failed.get_content()) == ("text/plain", True)
    bodies = [json.loads(request.body) for request in hook.requests[requests:]]
    assert "Plug in" not in f"{recovered.get_content()}{bodies}"
    assert [body["notices"][0]["occasion"] for body in bodies] == ["failure", "recovery"]
    [ops] = [one for one in cluster.leader.call("GET", "/v1/notify") if one["name"] == "ops"]
    assert (ops["last"]["status"], ops["waiting"]) == ("ok", 0)


def test_a_run_that_fails_on_one_of_three_machines_is_reported_as_one_failure(
    cluster: RealCluster, box: Mailbox
) -> None:
    """A job fails on one of its three machines. Healthchecks gets one request for the whole run, not one for each
    machine. The mail gives the last success on the machine that failed, not on another machine."""
    check, mails, leader = Healthchecks(), len(box.mails), cluster.leader
    repaired = cluster.directory / "synced"
    with Hook(check) as server:
        ping = {"name": "check", "kind": "ping", "to": server.url + check.UUID, "on": ["failure"]}
        mail = {"name": "dba", "to": OPS, "server": f"smtp://127.0.0.1:{box.port}", "on": ["failure"]}
        for receiver in (ping, mail):
            leader.call("POST", "/v1/notify", {**receiver, "every_job": False})
        leader.add("sync", f"test $MESHCRON_AGENT != two -o -e {repaired}", notify={"to": ["check", "dba"]})
        leader.call("POST", "/v1/jobs/sync/run?wait=20")
        wait_for(lambda: check.events, "the ping")
        assert leader.call("POST", "/v1/notify/check/test")["status"] == "ok"
        assert (check.events, check.status) == (["fail", "log", "log", "log"], "down")
        assert "Last success on two: never.\n" in box.wait(mails + 1)[mails].get_content()
        repaired.touch()
        leader.call("POST", "/v1/jobs/sync/run?wait=20")
        wait_for(lambda: check.status == "up", "the second ping")
    assert check.events[4:] == ["success"]


def test_a_pending_notification_is_sent_after_the_leader_is_killed(cluster: RealCluster, box: Mailbox) -> None:
    """The mail server defers the failure mail, and then the leader is killed. The next leader sends the mail."""
    mails = len(box.mails)
    old = cluster.leader
    box.refuses[NIGHT] = "451 try again later"
    server = f"smtp://127.0.0.1:{box.port}"
    old.call("POST", "/v1/notify", {"name": "night", "to": NIGHT, "server": server, "every_job": False})
    old.add("late", "exit 1", tags={"role": "db"}, notify={"to": ["night"]})
    old.call("POST", "/v1/jobs/late/run?wait=20")
    wait_for(lambda: "451 try again later" in last_delivery_error(old, "night"), "the first try")
    status = meshcron("status", "--data-dir", old.directory)
    assert "cannot deliver notifications to 'night'" in status.stdout + status.stderr
    old.kill()
    del box.refuses[NIGHT]
    box.wait(mails + 1)
    cluster.heal()
    assert [mail["Subject"] for mail in box.mails[mails:]] == ["late failed on three"]


def last_delivery_error(agent: RealAgent, receiver: str) -> str:
    """Returns the error of the last delivery to a receiver, or "" if there is none."""
    last = agent.call("GET", f"/v1/notify/{receiver}")["last"]
    return str(last["error"]) if last else ""


def test_a_successful_test_ends_the_warning_about_an_abandoned_message(cluster: RealCluster) -> None:
    def run(*args: str) -> str:
        result = meshcron(*args[:2], "--data-dir", cluster.followers[0].directory, *args[2:])
        assert result.returncode == 0, result.stderr
        return result.stdout

    def receiver() -> dict:
        (one,) = (one for one in json.loads(run("notify", "ls", "--json")) if one["name"] == "moved")
        return one

    def error() -> str:
        one = receiver()
        return one["last"]["error"] if one["last"] and not one["waiting"] else ""

    with Hook(lambda _: (400, {}, b"")) as moved:
        run("notify", "add", "moved", moved.url, "--only-named")
        run("add", "refused", "@manually", "--one", "--notify", "moved", "--", "false")
        meshcron("run", "refused", "--data-dir", cluster.leader.directory)
        wait_for(error, "the message to be abandoned")
        moved.answer = lambda _: (200, {}, b"")
        repaired_at = datetime.now(UTC)
        run("notify", "test", "moved")
        wait_for(lambda: not error(), "the error to be cleared")
        assert datetime.fromisoformat(receiver()["last"]["at"]) > repaired_at, "the abandoned message looks delivered"
    run("rm", "refused")
    run("notify", "rm", "moved")


def test_a_user_with_mailto_gets_one_mail_for_a_failure(cluster: RealCluster, box: Mailbox) -> None:
    """A mistyped address marks the receiver as failing, until a test after its correction."""
    leader, before = cluster.leader, len(box.mails)
    receiver = {"name": "me", "to": "me@example.org", "server": f"smtp://127.0.0.1:{box.port}", "every_job": False}
    leader.call("POST", "/v1/notify", receiver)  # the other tests keep their queues to themselves
    box.refuses["ann@example.org"] = "550 no such user"
    text = "".join(f"MAILTO={user}@example.org\n@yearly echo {user}; exit 3\n" for user in ("anna", "ann"))
    user = pwd.getpwuid(os.geteuid()).pw_name
    for line in leader.call("POST", "/v1/import", {"crontab": text, "user": user, "standalone": False})["lines"]:
        if line["job"]:
            leader.call("PATCH", f"/v1/jobs/{line['job']['name']}", {"notify": {"to": ["me"]}})
            leader.call("POST", f"/v1/jobs/{line['job']['name']}/run?wait=20")

    def annas() -> list[str]:
        return [mail.get_content() for mail in box.mails[before:] if mail["X-Recipients"] == "anna@example.org"]

    def status() -> str:
        return str((leader.call("GET", "/v1/notify/me")["last"] or {}).get("status"))

    wait_for(lambda: annas() and status() == "failed", "both deliveries")
    assert meshcron("notify", "test", "me", "--data-dir", leader.directory).returncode == 0
    [mail] = annas()
    assert ("Reason: exit code 3\n" in mail, "  anna\n" in mail, status()) == (True, True, "failed")
    [mistyped] = (job["name"] for job in leader.call("GET", "/v1/jobs") if job["owner_email"] == "ann@example.org")
    leader.call("PATCH", f"/v1/jobs/{mistyped}", {"owner_email": "anna@example.org"})
    assert meshcron("notify", "test", "me", "--data-dir", leader.directory).returncode == 0
    assert status() == "ok"
