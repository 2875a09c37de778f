"""Real agents send `setup` to a mail server, and the manual's outside check finds a failing receiver."""

from __future__ import annotations

import json
import shlex
import sys
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meshcron.runtime import crashes
from meshcron.runtime.reminders import watch
from tests import shared_clock
from tests.certificates import dated_certificate
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import ROOT, RealAgent, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, SHORT_TIMERS, RealCluster
from tests.integration.notify.loopback import Hook, Mailbox
from tests.ports import HERE

pytestmark = pytest.mark.slow

MAIL = """\
The meshcron cluster of server needs attention.

  on pc: the certificate loaded from {chain} expired on 2020-04-01 00:00 UTC.
  Try: renew it, then run "systemctl reload meshcron" (SIGHUP)

A lasting problem is reported three times: after a day, a week and a month.
Read more: meshcron status, on the machine concerned
"""

REFUSED = "the cluster has refused pc, because its version of meshcron is too old"


def test_the_expired_certificate_of_a_worker_is_mailed_after_a_day(tmp_path: Path) -> None:
    clock = shared_clock.SharedClock(tmp_path / "clock")
    chain, key = dated_certificate(tmp_path, datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 4, 1, tzinfo=UTC))
    with Mailbox() as box, closing(RealCluster(tmp_path, ["server", "pc"])) as cluster:
        server, pc = cluster.agents
        pc.flags += ("--voter", "never", "--sometimes-offline", "--tls-cert", str(chain), "--tls-key", str(key))
        for agent in cluster.agents:
            agent.module = shared_clock.MODULE
            agent.spawn(**{shared_clock.VARIABLE: str(clock.file)})
        wait_for(lambda: all("ready at" in agent.log for agent in cluster.agents), "the cluster", FORM_SECONDS)
        server.wait()
        smtp = f"smtp://{HERE}:{box.port}"
        cli("notify", "add", "me", "me@example.org", "--server", smtp, "--data-dir", server.directory)

        def pass_time() -> bool:
            clock.jump_to(clock.now() + 20 * 60)
            return bool(box.mails)

        began = clock.now()
        wait_for(pass_time, "the mail", FORM_SECONDS)
        assert clock.now() - began > 23 * 3600
        assert box.mails[0]["Subject"] == "The meshcron cluster of server needs attention"
        assert box.mails[0].get_content() == MAIL.format(chain=chain)
        assert not (pc.directory / watch.FILE).exists()


def test_a_refused_machine_is_reported_once_also_by_the_next_leader_and_rejoins_after_its_upgrade(
    tmp_path: Path,
) -> None:
    with Mailbox() as box, closing(RealCluster(tmp_path, ["one", "two", "three", "pc"])) as cluster:
        *voters, pc = cluster.agents
        pc.flags += ("--voter", "never", "--sometimes-offline")
        cluster.start(voters=3)
        leader = cluster.leader
        on_leader, node_ids = ("--data-dir", leader.directory), {member["id"] for member in leader.members}
        cli("notify", "add", "me", "me@example.org", "--server", f"smtp://{HERE}:{box.port}", *on_leader)

        pc.stop()
        pc.module = "tests.outdated_build"
        pc.spawn()
        wait_for(lambda: "upgrade meshcron on" in pc.log, "the refusal", FORM_SECONDS)
        wait_for(lambda: box.mails, "the mail", FORM_SECONDS)
        assert REFUSED in box.mails[0].get_content()
        assert "three times" not in box.mails[0].get_content()
        assert REFUSED in cli("status", *on_leader)
        assert REFUSED in cli("doctor", *on_leader, code=1)

        files = [voter.directory / watch.FILE for voter in voters]
        wait_for(lambda: all(file.exists() for file in files), "the schedule on each voter", watch.POLL_SECONDS + 20)
        leader.stop()
        wait_for(lambda: any(voter.running and voter.leader_name == voter.name for voter in voters), "a new leader")
        time.sleep(watch.POLL_SECONDS + 1)  # the new leader would repeat the mail at its next look

        if pc.running:
            pc.stop()
        pc.module = SHORT_TIMERS
        cluster.heal()
        wait_for(lambda: not any(member["refused"] for member in leader.members), "the end of the refusal")
        assert {member["id"] for member in leader.members} == node_ids
        assert sum(REFUSED in mail.get_content() for mail in box.mails) == 1


def test_a_kill_counts_as_a_crash_but_a_restart_does_not(tmp_path: Path) -> None:
    agent, counts = RealAgent(tmp_path / "data"), []
    for end in (agent.stop, agent.kill, agent.stop):
        agent.start()
        end()
        counts.append(json.loads((agent.directory / crashes.FILE).read_text())["count"])
    assert counts == [0, 0, 1]


def test_the_manuals_second_check_fails_while_a_receiver_does(tmp_path: Path) -> None:
    section = (ROOT / "docs/external-monitoring.md").read_text().partition("## Watch your only receiver")[2]
    recipe = section.split("```")[1].removeprefix("bash\n").replace("\\\n", "")
    agent = RealAgent(tmp_path / "data", "--name", "web1", "--notify-local", HERE)
    check = "/ping/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"
    this_build = shlex.join(["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "meshcron"])
    data_dir = ("--data-dir", str(agent.directory))
    agent.start()
    try:
        with Mailbox() as box, Hook() as hook:
            cli("notify", "add", "me", "me@example.org", "--server", f"smtp://{HERE}:{box.port}", *data_dir)
            recipe = recipe.replace("https://hc-ping.com/SECOND_UUID", hook.url + check).replace("@hourly", "@manually")
            add_receiver, add_job = map(shlex.split, recipe.splitlines())
            cli(*add_receiver[1:], *data_dir)
            command = add_job[-1].replace("meshcron notify ls", f"{this_build} notify ls {shlex.join(data_dir)}")
            cli("add", *data_dir, *add_job[2:-1], command)

            def ping() -> str:
                count = len(hook.requests)
                agent.call("POST", "/v1/jobs/check-receivers/run")
                return wait_for(lambda: hook.requests[count:], "the ping")[0].path

            assert ping() == check
            box.refuses["me@example.org"] = "550 no such user"
            agent.add("backup", "false")
            agent.call("POST", "/v1/jobs/backup/run")
            wait_for(lambda: any("to 'me'" in text for text in agent.call("GET", "/v1/")["mesh"]["warnings"]))
            assert ping() == f"{check}/fail"
            box.refuses.clear()
            cli("notify", "test", "me", *data_dir)
            assert ping() == check
    finally:
        agent.stop()
