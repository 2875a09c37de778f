"""A closed machine accepts no connections. It runs jobs over the connections that it opens itself."""

from __future__ import annotations

import os
import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.checker import COMMAND, Job, checked, read_starts
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.copies import TRANSIENT_FILES, disguise_copy
from tests.netns import traced_fallback
from tests.netns.everywhere import RUNS_MAX, Everywhere
from tests.netns.firewalls import add_behind_nat, add_closed, dropped_syns, open_ports
from tests.netns.machines import NO_CLUSTER, Lan, formed

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

AGENT = "tests.short_timers"

TICKS = 6
"""More seconds than runs are dispatched ahead, and than a fallback needs to begin or to expire."""


def begin_ticks(lan, directory, name="tick"):
    ticks = Everywhere(lan, name, directory / f"{name}.starts")
    ticks.begin()
    return ticks


def pass_ticks(ticks):
    ticks.wait_until_together(time.time() + TICKS, 60)


def members(machine):
    return {one["Name"]: one for one in machine.ask("GET", "/v1/members").json}


def voters(machine):
    return {name for name, one in members(machine).items() if one["voter"]}


def statuses(machine, job):
    return {one["node_name"]: one["status"] for one in machine.executions(job)}


def wait_until_heard(lan, seconds=60):
    """Wait until the leader has a heartbeat of every machine. A new member counts as online before its first one."""
    lan.wait_until_whole(voters=3, seconds=seconds)
    wait_for(lambda: all(one["version"] for one in members(lan.leader()).values()), "all heartbeats", seconds)


def join_closed(lan, address="10.77.0.9"):
    closed = add_closed(lan, "closed", address)
    closed.launch()
    wait_until_heard(lan)
    return closed


def check_fallback_is_unused(lan, directory):
    ticks = begin_ticks(lan, directory, "open")
    renewals = lan.logs().count(traced_fallback.RENEWED)  # a slow start may have caused some
    pass_ticks(ticks)
    assert lan.logs().count(traced_fallback.RENEWED) == renewals
    ticks.end()


def check_ticks_through_kill_of_leader(lan, directory):
    ticks = begin_ticks(lan, directory)
    old = lan.leader()
    ticks.away(old)
    old.kill()
    wait_for(lambda: lan.leader(lan.others(old)) != old, "a new leader")
    ticks.pass_by(TICKS)
    old.launch()
    wait_until_heard(lan)
    ticks.back(old)
    ticks.check()
    ticks.end()


def check_secret_live_output_and_kill(lan, directory, first, second):
    """Two closed machines have no connection with each other, so the leader relays the output between them."""
    names = [one.name for one in lan.machines]
    command = f'test "$PASSWORD" = swordfish && echo "$MESHCRON_AGENT" && touch {directory}/$MESHCRON_AGENT.up'
    job = {
        "name": "long",
        "schedule": "@manually",
        "command": f"{command} && sleep 120",
        "secrets": {"PASSWORD": "variable"},
    }
    assert first.ask("PUT", "/v1/secrets/PASSWORD", {"value": "swordfish"}).status == 201
    assert first.ask("POST", "/v1/jobs", job).status == 201
    second.command("run", "long")
    wait_for(lambda: len(list(directory.glob("*.up"))) == len(names), "the secret on every machine")

    leader = lan.leader()
    for reader, writer in ((leader, first), (leader, second), (first, second), (second, first)):
        wait_for(lambda one=reader: statuses(one, "long") == dict.fromkeys(names, "running"), "the starts")
        assert reader.command("output", "long", "--on", writer.name) == f"{writer.name}\n"

    first.command("kill", "long")
    wait_for(lambda: statuses(leader, "long") == dict.fromkeys(names, "killed"), "the end of every process")


def check_key_rotation(lan, closed):
    """Without `--yes`, the command fails if it takes the other closed machine for offline."""
    count = len(lan.machines)
    assert f"{count} of {count} machines use it" in closed.command("key", "rotate")


def test_machines_behind_a_firewall_and_nat_work_through_a_fallback_that_open_machines_do_not_use(tmp_path):
    """Beside three open voters, a default-deny machine joins by mDNS, and a machine behind NAT by invitation."""
    with formed("closed", tmp_path, 3, traced_fallback.__name__) as lan:
        check_fallback_is_unused(lan, tmp_path)

        code = lan.leader().ask("POST", "/v1/invitations", {}).json["code"]
        invited = add_behind_nat(lan, "nat", "10.77.0.8")
        invited.command("join", code, "--name", invited.name)
        invited.launch()
        closed = join_closed(lan)
        assert traced_fallback.RENEWED in closed.log
        assert traced_fallback.RENEWED in invited.log

        check_ticks_through_kill_of_leader(lan, tmp_path)
        check_secret_live_output_and_kill(lan, tmp_path, closed, invited)
        check_key_rotation(lan, closed)
        assert voters(lan.leader()) == set("abc")


@pytest.mark.named
def test_a_closed_machine_runs_every_tick_with_only_ipv6(tmp_path):
    with closing(Lan("ipv6", tmp_path, 0, AGENT)) as lan:
        lan.start()
        for number, name in enumerate("abc", 1):
            lan.add(name, f"fd00:77::{number}", lan.key).launch()
        lan.wait_until_whole(voters=3)
        closed = join_closed(lan, "fd00:77::9")
        check_ticks_through_kill_of_leader(lan, tmp_path)
        assert dropped_syns(lan, closed) > 0


@pytest.mark.named
@pytest.mark.timed
def test_15_a_closed_machine_runs_every_tick_with_20_percent_packet_loss(tmp_path):
    with formed("loss", tmp_path, 3) as lan:
        join_closed(lan)
        ticks = begin_ticks(lan, tmp_path)
        lan.network.lose(20)
        ticks.pass_by(40)
        lan.network.heal()
        pass_ticks(ticks)
        ticks.check()


@pytest.mark.named
def test_a_copy_of_a_running_closed_machine_gets_no_run(tmp_path):
    """The copy is closed too, and passes its own startup checks, like a cloned disk."""
    with formed("copy", tmp_path, 3, AGENT) as lan:
        original = join_closed(lan)
        ticks = begin_ticks(lan, tmp_path)
        file = tmp_path / "namespaces"
        job = {"name": "where", "schedule": "* * * * * *", "command": f"readlink /proc/self/ns/net >>{file}"}
        assert original.ask("POST", "/v1/jobs", job).status == 201
        pass_ticks(ticks)

        copy = add_closed(lan, "copy", "10.77.0.10")
        original.sleep()
        os.waitid(os.P_PID, original.pid, os.WSTOPPED)
        shutil.copytree(original.directory, copy.directory, ignore=TRANSIENT_FILES)
        original.wake()
        disguise_copy(copy.directory)
        copy.launch("--name", original.name)
        wait_for(lambda: not copy.running, "the exit of the copy", 60)
        assert "copy of this data directory" in copy.log

        lan.machines.remove(copy)
        pass_ticks(ticks)
        ticks.check()
        assert set(file.read_text().split()) == {
            str(Path(f"/proc/{one.pid}/ns/net").readlink()) for one in lan.machines
        }


@pytest.mark.named
def test_a_removed_closed_machine_gets_no_job_and_no_run(tmp_path):
    """The agent is paused during its removal, and resumes as if it were still a member."""
    with formed("removed", tmp_path, 3, AGENT) as lan:
        closed = join_closed(lan)
        leader = lan.leader()
        earlier = {"name": "earlier-job", "schedule": "@manually", "command": "true"}
        assert closed.ask("POST", "/v1/jobs", earlier).status == 201
        closed.sleep()
        assert leader.ask("DELETE", "/v1/members/closed").status in {200, 202}
        wait_for(lambda: "closed" not in members(leader), "the removal")

        file = tmp_path / "starts"
        job = {"name": "later-job", "schedule": "* * * * * *", "command": COMMAND.format(file=file)}
        assert leader.ask("POST", "/v1/jobs", job).status == 201
        closed.wake()
        wait_for(lambda: "it was removed" in closed.log, "the refusal of the removed agent", 60)
        wait_for(lambda: file.exists() and len(read_starts(file)) > 3 * TICKS, "ticks on the other machines")
        assert {one.agent for one in read_starts(file)} == set("abc")
        closed.kill()
        stored = b"".join(one.read_bytes() for one in closed.directory.rglob("*") if one.is_file())
        assert b"earlier-job" in stored
        assert b"later-job" not in stored


@pytest.mark.named
@pytest.mark.timed
def test_3_open_and_17_closed_machines_keep_one_leader_for_five_minutes(tmp_path):
    """The agents are unmodified, and a job runs on all of them every five seconds."""
    with formed("many", tmp_path, 3, "meshcron") as lan:
        closed = [add_closed(lan, f"m{number}", f"10.77.0.{number}") for number in range(4, 21)]
        for machine in closed:
            machine.launch()
            machine.wait()
        wait_until_heard(lan, 120)
        leader = lan.leader()
        term = lan.term()

        file = tmp_path / "starts"
        job = {
            "name": "all",
            "schedule": "*/5 * * * * *",
            "command": COMMAND.format(file=file),
            "concurrency": "allow",
            "history": {"runs": RUNS_MAX, "days": 1},
        }
        assert leader.ask("POST", "/v1/jobs", job).status == 201
        for minute in range(1, 6):
            time.sleep(60)
            print(f"minute {minute}: {sum(dropped_syns(lan, one) for one in closed)} SYNs dropped so far")
            assert (lan.leader(), lan.term()) == (leader, term), leader.log

        found = checked([Job("all", frozenset(one.name for one in lan.machines), 5)], file, leader.executions)
        print(f"{found.ticks} ticks in term {term}: {found.line}")
        assert found.clean, found.scenario()
        assert voters(leader) == set("abc")


@pytest.mark.named
def test_a_machine_joins_a_closed_founder_only_after_its_ports_are_opened(tmp_path):
    """A join request needs a member that accepts connections. Meanwhile, no second cluster is formed."""
    with closing(Lan("founder", tmp_path, 0, AGENT)) as lan:
        lan.start()
        founder = add_closed(lan, "closed", "10.77.0.9")
        founder.launch()
        lan.wait_until_whole(voters=1)
        other = lan.add("a", "10.77.0.1", lan.key)
        other.launch()
        other.wait()
        assert "cannot connect to the agent at 10.77.0.9" in other.command("doctor", exit_code=1)
        assert other.mesh() == NO_CLUSTER
        open_ports(lan, founder)
        lan.wait_until_whole(voters=1, seconds=60)
