"""Faults of real agent processes, numbered as in the documented fault matrix. Under each fault, every agent's history
shows no missing or duplicated tick."""

from __future__ import annotations

import os
import random
import signal
import socket
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.checker import COMMAND, LATE_US, OPEN, SECOND_US, now_us, read_records, read_starts
from tests.integration.agent.real_agent import START_SECONDS, wait_for
from tests.integration.mesh.failpoint import STEPS
from tests.integration.mesh.real_cluster import (
    RUNS_MAX,
    MeshAgent,
    RealCluster,
    Watch,
    three_voters,
    until_another_leads,
)
from tests.short_timers import HAND_OVER_SECONDS
from tests.stalls import Stalls
from tests.unit.api.api_client import Client

REACHED_TIMES = 3

REACHED_SECONDS = 60.0

ARMED_MIN = 2
"""The fewest armed ticks of a job that runs every second. Ticks are armed at least 2.5 s ahead."""

FLAPS = 3


LEADS_TRIES = 20

FLOOD_RUNS = 300

RSS_GROWTH_BYTES = 40 * 1024 * 1024
"""How much an agent's memory may grow under a flood. Its buffer limits are far lower."""


def kill_leaders(cluster: RealCluster, watch: Watch, kills: int, seed: int) -> None:
    """Repeatedly kill the leader at a random moment, wait for a new leader, and restart the old one. Then check all
    ticks."""
    rng = random.Random(seed)
    for _ in range(kills):
        time.sleep(rng.uniform(0, 2))
        leader = cluster.leader
        watch.kill(leader)
        until_another_leads(cluster, leader.name)
        watch.wait_for_more(rng.randint(1, 3))
        cluster.heal()
        watch.back(leader)
    watch.end()


def make_leader(cluster: RealCluster, agent: MeshAgent) -> None:
    """Kill leaders until `agent` leads. As the voter of the highest rank, it usually wins the first election."""
    for _ in range(LEADS_TRIES):
        if (leader := cluster.leader) is agent:
            return
        leader.kill()
        until_another_leads(cluster, leader.name)
        cluster.heal()
    raise AssertionError(f"{agent.name} never leads:\n{agent.log}")


def leader_with_failpoint(cluster: RealCluster, fail: str) -> MeshAgent:
    """Restart an agent with the failpoint `fail`, and make it the leader."""
    agent = max(cluster.agents, key=lambda one: str(one.record["node_id"]))
    agent.kill()
    agent.module = "tests.integration.mesh.failpoint"
    agent.start(MESHCRON_FAIL=fail)
    cluster.heal()
    make_leader(cluster, agent)
    return agent


@pytest.mark.slow
@pytest.mark.parametrize("step", [pytest.param(step, id=f"{number}-{step}") for number, step in enumerate(STEPS, 1)])
def test_1_to_5_no_tick_is_missing_if_the_leader_dies_at_any_step_of_a_start(cluster: RealCluster, step: str) -> None:
    """The leader dies at a chosen step of a run. Every tick still runs once and has one record.

    The steps are: (1) before the intent is committed; (2) before the order is sent; (3) before the order is
    acknowledged; (4) while the job runs; (5) after the result is committed, but before the job's machine learns that.
    """
    dying = leader_with_failpoint(cluster, f"{step}:{REACHED_TIMES}")
    watch = Watch(cluster, f"dies-at-{step}", then="; sleep 1.5" if step == "started" else "")
    watch.away(dying)
    watch.begin()
    assert dying.process is not None
    dying.process.send_signal(signal.SIGUSR1)
    wait_for(lambda: not dying.running, f"its end at {step}", REACHED_SECONDS)
    assert dying.process.returncode == -signal.SIGKILL
    assert dying.log.strip().splitlines()[-1].endswith(f"step={step}")
    until_another_leads(cluster, dying.name)
    watch.wait_for_more(2)
    cluster.heal()
    watch.back(dying)
    watch.end()
    watch.remove()


@pytest.mark.both_ledgers
def test_1_to_5_no_tick_is_missing_when_the_leader_is_killed(cluster: RealCluster, watch: Watch) -> None:
    """The leader is killed once at a random moment. Every tick has one record, and none starts twice."""
    kill_leaders(cluster, watch, kills=1, seed=1)


@pytest.mark.named
def test_1_to_5_no_tick_is_missing_when_the_leader_is_killed_five_times(cluster: RealCluster, watch: Watch) -> None:
    """The leader is killed at random moments, so a kill can interrupt any step of starting a run."""
    # test_times.py checks how late the runs start.
    kill_leaders(cluster, watch, kills=5, seed=2)


@pytest.mark.named
@pytest.mark.soak
def test_1_to_5_no_tick_is_missing_when_the_leader_is_killed_200_times(cluster: RealCluster, watch: Watch) -> None:
    """This soak test kills the leader at random moments. MESHCRON_SEED selects the moments."""
    kill_leaders(cluster, watch, kills=200, seed=int(os.environ.get("MESHCRON_SEED", "3")))


@pytest.mark.slow
@pytest.mark.both_ledgers
def test_6_a_frozen_leader_is_replaced_and_steps_down_when_it_resumes(cluster: RealCluster, watch: Watch) -> None:
    """The leader is frozen with SIGSTOP for ten seconds, and another agent takes over. On resuming, the old leader does
    not claim to lead, and no tick starts twice."""
    old = cluster.leader
    watch.away(old)
    old.pause()
    until_another_leads(cluster, old.name)
    watch.wait_for_more(9)
    old.resume()
    assert old.client("GET", "/v1/isleader").status != 200
    cluster.heal()
    watch.back(old)
    watch.end()


@pytest.mark.slow
def test_7_a_frozen_agent_starts_its_armed_ticks_only_within_their_deadline(cluster: RealCluster, watch: Watch) -> None:
    """A follower with armed ticks is frozen for ten seconds. Ticks with a start deadline of 60 s then start once, and
    those with 2 s are recorded as late. The leader does not change."""
    leader, agent = cluster.leader, cluster.followers[-1]
    file = cluster.directory / "starts-still"
    for deadline in ("2s", "60s"):
        job = {"concurrency": "allow", "start_deadline": deadline, "history": {"runs": 1000, "days": 1}}
        job["catch_up"] = "skip"  # or the agent would catch up
        leader.add(f"within-{deadline}", COMMAND.format(file=file), "* * * * * *", **job)
    watch.wait_for_more(5)
    watch.away(agent)
    agent.pause()
    paused_us = now_us()
    watch.wait_for_more(10)
    resumed_us = now_us()
    agent.resume()
    cluster.heal()
    watch.back(agent)
    assert cluster.leader is leader
    watch.end()
    started = [one for one in read_starts(file) if one.agent == agent.name]
    for deadline, meets_it in (("2s", False), ("60s", True)):
        name = f"within-{deadline}"
        records = [
            (one.tick_us, "late" if one.reason.startswith("late: ") else one.reason or one.status)
            for one in read_records(leader.executions(name))
            if one.agent == agent.name and paused_us < one.tick_us < resumed_us - SECOND_US
        ]
        armed = [tick_us for tick_us, outcome in records if outcome != "agent down"]
        assert len(armed) >= ARMED_MIN, records
        assert {outcome for _, outcome in records} == {"success" if meets_it else "late", "agent down"}, records
        late = [one for one in started if one.job == name and one.tick_us in dict(records)]
        assert sorted(one.tick_us for one in late) == (armed if meets_it else [])
        assert all(one.start_us > resumed_us for one in late)
        leader.call("DELETE", f"/v1/jobs/{name}")


@pytest.mark.named
def test_14_a_top_priority_agent_that_keeps_crashing_causes_only_one_election(directory: Path, ledger: str) -> None:
    """The agent with the highest priority becomes the leader. Then it crashes and returns several times. Its successor
    stays the leader, because the leadership is handed over at most once in five minutes."""
    cluster = RealCluster(directory, ["two", "three", "top"], ledger=ledger)
    top = cluster.agents.pop()
    top.flags = (*top.flags, "--priority", "1000")
    try:
        cluster.start(voters=1)
        cluster.agents.append(top)
        began = time.monotonic()
        cluster.heal(voters=3)
        wait_for(lambda: cluster.leader is top, "the hand-over")
        assert time.monotonic() - began > HAND_OVER_SECONDS
        watch = Watch(cluster, "flaps")
        watch.begin()
        leaders, terms = set(), set()
        for stays in (1,) * FLAPS + (2 * HAND_OVER_SECONDS,):
            watch.kill(top)
            until_another_leads(cluster, top.name)
            cluster.heal()
            watch.wait_for_more(stays)
            leaders.add(cluster.leader.name)
            terms.add(cluster.leader.mesh["term"])
            watch.back(top)
        assert len(leaders) == len(terms) == 1
        assert top.name not in leaders
        watch.end()
    finally:
        cluster.close()


@pytest.mark.both_ledgers
def test_18_the_cluster_recovers_after_all_agents_are_killed_at_once(cluster: RealCluster, watch: Watch) -> None:
    """All agents restart on other ports. They find each other, still have a job that was acknowledged just before, and
    leave no tick without a record."""
    cluster.leader.add("acknowledged", "echo still here")
    before = [agent.record for agent in cluster.agents]
    for agent in cluster.agents:
        watch.away(agent)
        assert agent.process is not None
        agent.process.send_signal(signal.SIGKILL)
    with watch.without_a_majority():  # after a slow restart, the first ticks are too old to run
        for agent in cluster.agents:
            agent.kill()
            agent.spawn()
        cluster.heal()
    for agent, old in zip(cluster.agents, before, strict=True):
        watch.back(agent)
        assert agent.record["node_id"] == old["node_id"]
        assert agent.record["mesh_port"] != old["mesh_port"]
        assert agent.call("GET", "/v1/jobs/acknowledged")["command"] == "echo still here"
    cluster.leader.call("DELETE", "/v1/jobs/acknowledged")
    watch.end()


@pytest.mark.named
def test_35_a_frozen_agent_does_not_hold_up_the_orders_for_other_agents(cluster: RealCluster, watch: Watch) -> None:
    """One agent is frozen while the leader sends hundreds of orders. The other agents run all their orders, and the
    leader's memory stays bounded."""
    leader, slow = cluster.leader, cluster.followers[0]
    leader.add("flood", "true", concurrency="allow", history={"runs": RUNS_MAX, "days": 1})
    before = leader.rss_bytes
    watch.away(slow)
    slow.pause()
    # The send queue does not overflow here, because the agent is soon marked as failed. net/test_transport.py tests the
    # overflow.
    for _ in range(FLOOD_RUNS):
        leader.call("POST", "/v1/jobs/flood/run")
    wait_for(lambda: leader.mesh["failed"], "the leader marks it as failed")
    assert leader.rss_bytes - before < RSS_GROWTH_BYTES
    slow.resume()
    cluster.heal()
    watch.back(slow)

    def ended() -> list[dict[str, Any]]:
        records = leader.executions("flood")
        return [] if any(one["status"] in OPEN for one in records) else records

    records = wait_for(ended, "the end of all runs", 60)
    for agent in cluster.agents:
        outcome = Counter(one["status"] for one in records if one["node_name"] == agent.name)
        assert outcome.total() == FLOOD_RUNS, f"{agent.name}: {outcome}"
        assert outcome["success"] == FLOOD_RUNS or agent is slow, f"{agent.name}: {outcome}"
        assert outcome["success"] > 0, "what was ordered before it was missed"
        assert outcome.keys() <= {"success", "skipped"}, f"{agent.name}: {outcome}"
    assert {one["reason"] for one in records if one["status"] == "skipped"} <= {"agent down"}
    leader.call("DELETE", "/v1/jobs/flood")
    watch.end()


@pytest.mark.named
def test_36_random_bytes_on_every_port_do_not_disturb_the_cluster(cluster: RealCluster, watch: Watch) -> None:
    """Every port of every agent gets random bytes for three seconds. All agents keep running, the leader does not
    change, and no tick is missing. Memory use and logs grow only a little."""
    rng = random.Random(36)
    leader = cluster.leader
    before = {agent.name: (agent.rss_bytes, agent.log.count("\n")) for agent in cluster.agents}
    ports = [agent.record[port] for agent in cluster.agents for port in ("gate_port", "mesh_port", "pub_port")]
    ports += [agent.client.port for agent in cluster.agents]
    greeting = b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\0CURVE"
    end = time.monotonic() + 3
    while time.monotonic() < end:
        for port in ports:
            with socket.create_connection(("127.0.0.1", port), timeout=2) as connection:
                begin = rng.choice([b"", greeting, b"GET / HTTP/1.1\r\n", greeting.ljust(64, b"\0")])
                connection.sendall(begin + rng.randbytes(rng.randint(1, 4000)))
        time.sleep(0.02)
    assert cluster.leader is leader
    for agent in cluster.agents:
        rss, lines = before[agent.name]
        assert agent.running
        assert agent.rss_bytes - rss < RSS_GROWTH_BYTES
        assert agent.log.count("\n") - lines < 20, agent.log[-4000:]
    watch.end()


@pytest.mark.slow
def test_38_an_agent_with_another_cluster_key_cannot_join(cluster: RealCluster, watch: Watch, directory: Path) -> None:
    """The agent with the wrong key exits without becoming a member. The cluster logs the refused join requests, and no
    tick is disturbed."""
    stranger = RealCluster(directory, ["stranger"])
    gates = [arg for agent in cluster.agents for arg in ("--join", f"127.0.0.1:{agent.record['gate_port']}")]
    try:
        stranger.agents[0].spawn(*gates)
        wait_for(lambda: not stranger.agents[0].running, "its end", START_SECONDS)
        assert "does not accept the key" in stranger.agents[0].log
        watch.wait_for_more(3)
        assert any("join requests refused: the key was wrong" in agent.log for agent in cluster.agents)
        assert [len(agent.members) for agent in cluster.agents] == [3, 3, 3]
        watch.end()
    finally:
        stranger.close()


def mix_scenario(cluster: RealCluster, watch: Watch, seconds: float, seed: int) -> None:
    """For `seconds`, repeatedly kill or freeze a random agent for up to five seconds."""
    rng = random.Random(seed)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        agent = rng.choice(cluster.agents)
        if rng.random() < 0.5:
            watch.kill(agent)
            time.sleep(rng.uniform(0, 5))
        else:
            watch.away(agent)
            agent.pause()
            time.sleep(rng.uniform(0, 5))
            agent.resume()
        cluster.heal()
        watch.back(agent)
        time.sleep(rng.uniform(0, 3))


@pytest.mark.named
def test_50_no_tick_is_missing_in_twenty_seconds_of_random_kills_and_freezes(
    cluster: RealCluster, watch: Watch
) -> None:
    mix_scenario(cluster, watch, seconds=20, seed=50)
    watch.end()


@pytest.mark.named
@pytest.mark.soak
def test_50_ticks_stay_on_time_during_an_hour_of_random_kills_and_freezes(
    directory: Path, ledger: str, stalls: Stalls
) -> None:
    """This soak test kills and freezes agents at random, and checks how late the runs start."""
    # MESHCRON_SOAK_SECONDS sets the duration, and MESHCRON_SEED selects the faults.
    seconds = float(os.environ.get("MESHCRON_SOAK_SECONDS", "3600"))
    # The real timeouts: with those of the other tests, an election takes longer than runs are ordered ahead.
    with three_voters(directory, module="tests.real_lease", ledger=ledger) as cluster:
        watch = Watch(cluster, "mix")
        watch.begin()
        mix_scenario(cluster, watch, seconds, seed=int(os.environ.get("MESHCRON_SEED", "4")))
        found = watch.end(stalls.during_us)
    # A frozen leader must not set cluster time back, because the other agents would then start their ticks late.
    assert found.worst_us <= LATE_US, found.scenario()


def test_an_idempotent_write_repeated_after_a_failover_gets_the_same_response(cluster: RealCluster) -> None:
    """After the leader is killed, a client repeats its requests at another agent with the same Idempotency-Key. It gets
    the original responses, and the job has run only once."""
    leader, (one, other) = cluster.leader, cluster.followers
    secret = one.call("POST", "/v1/tokens", {"name": "repeats", "role": "editor"})["token"]
    job = {"name": "repeated", "schedule": "@manually", "command": "true", "tags": {"role": "web:1"}}
    key = {"Idempotency-Key": "once"}
    made = Client(one.client.port, secret)("POST", "/v1/jobs", job, key)
    ran = Client(one.client.port, secret)("POST", "/v1/jobs/repeated", None, key)
    assert (made.status, ran.status) == (201, 200)
    leader.kill()
    until_another_leads(cluster, leader.name)
    again = Client(other.client.port, secret)
    assert again("POST", "/v1/jobs", job, key).json == made.json
    repeated = again("POST", "/v1/jobs/repeated", None, key)
    assert (repeated.headers["X-Meshcron-Run"], repeated.json) == (ran.headers["X-Meshcron-Run"], ran.json)
    cluster.heal()
    assert len(cluster.leader.executions("repeated")) == 1
    assert cluster.leader.client("GET", "/v1/jobs/repeated").headers["ETag"] == made.headers["ETag"]
    cluster.leader.call("DELETE", "/v1/jobs/repeated")


def test_tags_select_the_same_machines_under_a_new_leader(cluster):
    """The cluster has two machines with role=web, and the last one has role=db."""

    def machines_that_run(job):
        leader = cluster.leader
        run_id = leader.client("POST", f"/v1/jobs/{job}").headers["X-Meshcron-Run"]
        wait_for(lambda: leader.call("GET", f"/v1/runs/{run_id}/result")["over"], "the end of the run")
        return sorted(execution["output"].strip() for execution in leader.call("GET", f"/v1/runs/{run_id}"))

    old_leader = cluster.leader
    expected = {"web": sorted(cluster.names[:-1]), "db": cluster.names[-1:]}
    for role in expected:
        old_leader.add(role, "echo $MESHCRON_AGENT", tags={"role": role})
    assert {role: machines_that_run(role) for role in expected} == expected

    old_leader.kill()
    until_another_leads(cluster, old_leader.name)
    cluster.heal()
    assert {role: machines_that_run(role) for role in expected} == expected
    for role in expected:
        cluster.leader.call("DELETE", f"/v1/jobs/{role}")
