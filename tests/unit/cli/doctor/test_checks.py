"""The findings that `doctor` derives from observations."""

from __future__ import annotations

import json
from hashlib import sha256
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.cli.base import times
from meshcron.cli.doctor import cluster, network
from meshcron.cli.doctor.findings import CHECKS
from meshcron.domain.constants import DAY_US
from meshcron.domain.diagnosis import (
    BROKEN_LINK,
    AgentWarning,
    Diagnosis,
    EtcdEndpoint,
    EtcdHealth,
    MachineReport,
    PortResult,
)
from meshcron.domain.notices import Receiver
from meshcron.formats.messages import HOW_TO_REJOIN, REMOVED
from meshcron.formats.protocol import PROTOCOL
from meshcron.net.keys import ClusterKey
from meshcron.runtime.doctor.survey import Neighbor, Survey
from meshcron.text.receivers import kind_warnings
from tests.unit.cli.conftest import Reply, make_job, make_member, refused


def ports(gate="open", mesh="open", pub="open"):
    return PortResult("gate", 8946, gate), PortResult("mesh", 8947, mesh), PortResult("pub", 8948, pub)


OWN = MachineReport(
    id="1", name="one", own=True, protocol=PROTOCOL, voter=True, leader=True, version="2", clock_ahead_ms=0
)
PEER = MachineReport(
    id="2",
    name="two",
    version="2",
    protocol=PROTOCOL,
    addresses=("192.0.2.2",),
    clock_ahead_ms=3,
    outbound=ports(),
    inbound=ports(),
)
ALONE = Diagnosis(id="1", name="one", version="2", fingerprint="ab", machines=(OWN,))


def with_peer(**changes):
    return replace(ALONE, machines=(OWN, replace(PEER, **changes)))


def results(findings):
    return [(one.status, one.message) for one in findings]


def test_doctor_blames_a_firewall_if_an_agent_is_visible_by_mdns_but_its_ports_time_out():
    report = with_peer(outbound=ports("timeout", "timeout", "timeout"), inbound=(), clock_ahead_ms=None, online=False)
    first, second = network.check_ports(report, Survey())
    assert first.message.endswith("timed out. That machine is offline, or a firewall blocks the connection")
    assert (first.status, second.status) == ("problem", "not_checked")
    announced = Survey(neighbors=(Neighbor("2", ("192.0.2.2",), 8946, "timeout"),))
    first, _ = network.check_ports(report, announced)
    assert first.message.endswith("timed out. That agent is running, so a firewall blocks the connection")


def test_doctor_does_not_report_the_unreachable_ports_of_an_offline_laptop_as_a_problem():
    off = {"outbound": ports("timeout", "timeout", "timeout"), "inbound": (), "clock_ahead_ms": None, "online": False}
    report = with_peer(sometimes_offline=True, **off)
    assert {one.status for one in network.check_ports(report, Survey())} == {"not_checked"}


@pytest.mark.parametrize("report", [None, ALONE, with_peer(inbound=()), with_peer(outbound=())])
def test_doctor_reports_ports_that_it_did_not_probe_as_not_checked(report):
    assert [one.status for one in network.check_ports(report, Survey())] == ["not_checked"]


BLOCKED = ports("timeout", "timeout", "timeout")


@pytest.mark.parametrize(
    ("changes", "statuses"),
    [
        ({"closed": True}, ["ok"]),
        ({"voter": True}, ["problem"]),
        ({"closed": True, "clock_ahead_ms": None}, ["problem", "ok"]),
        ({"closed": True, "inbound": ports(gate="timeout")}, ["problem", "ok"]),
    ],
)
def test_closed_ports_are_a_problem_only_for_a_voter_or_on_the_way_to_a_voter(changes, statuses):
    assert [one.status for one in network.check_ports(with_peer(outbound=BLOCKED, **changes), None)] == statuses


WORKER = replace(OWN, voter=False, leader=False, can_vote=False)
LAST_LEADER = replace(PEER, voter=True, leader=True, online=False, clock_ahead_ms=None, outbound=BLOCKED, inbound=())


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        pytest.param({}, "That machine is offline, or", id="switched off"),
        pytest.param({"outbound": ports("refused", "refused", "refused")}, "Its agent is stopped, or", id="stopped"),
        pytest.param({"online": True}, "That agent is running, so", id="still leading"),
    ],
)
def test_doctor_says_that_the_last_leader_is_running_only_while_it_is_online(changes, cause):
    report = replace(ALONE, machines=(WORKER, replace(LAST_LEADER, **changes)))
    assert next(network.check_ports(report, None)).message.endswith(f"{cause} a firewall blocks the connection")


@pytest.mark.parametrize(
    ("why", "voter", "expected"),
    [
        pytest.param("no majority", LAST_LEADER, ["join"], id="nothing at the last address"),
        pytest.param("no majority", replace(LAST_LEADER, outbound=()), ["join", "timing"], id="restarted standby"),
        pytest.param("this agent is looking for the cluster", None, ["join", "timing"], id="restarted worker"),
        pytest.param("this agent is looking for a cluster", None, ["join", "timing"], id="new machine"),
        pytest.param("a member refuses this agent", None, [], id="refused"),
        pytest.param("no leader at the moment", replace(PEER, voter=True), [], id="election"),
        pytest.param("", LAST_LEADER, [], id="ready"),
    ],
)
def test_doctor_names_the_settings_that_reach_a_moved_or_distant_voter(why, voter, expected):
    report = replace(ALONE, why_no_writes=why, machines=(WORKER, voter) if voter else ())
    (finding,) = cluster.check_quorum(report, has_other_problem=False)
    assert [key for key in ("join", "timing") if f"set {key} = " in finding.remedy] == expected


def test_doctor_blames_the_versions_if_a_refused_voter_leaves_the_agent_without_a_leader():
    report = replace(with_peer(voter=True, online=False, refused=True), why_no_writes="no leader at the moment")
    [finding] = cluster.check_quorum(report, has_other_problem=True)
    assert finding.remedy == 'follow the advice of the "versions" check'


def test_doctor_finds_nothing_wrong_on_a_machine_behind_nat():
    own = replace(OWN, voter=False, leader=False, closed=True)
    other = MachineReport(id="3", name="three", closed=True, outbound=ports("wrong_key", "wrong_key", "wrong_key"))
    report = replace(ALONE, machines=(own, replace(PEER, voter=True, inbound=BLOCKED), other))
    note = "the leader cannot connect to one, three. They run jobs, but cannot get a vote"
    assert results(network.check_ports(report, None)) == [("ok", note)]
    assert network.check_multicast(report, Survey(hears_itself=True), has_join=False).status == "not_checked"
    assert [one.status for one in network.check_key("ab", report, None)] == ["ok"]
    assert not results(network.check_ports(replace(report, why_no_writes="no leader"), None))


@pytest.mark.parametrize(("inbound", "is_suspected"), [((), True), (ports(), False)])
def test_a_voter_that_nobody_reaches_suspects_its_own_firewall(inbound, is_suspected):
    finding = next(network.check_ports(with_peer(outbound=BLOCKED, inbound=inbound), None))
    assert finding.remedy.endswith(network.OWN_PORTS) == is_suspected


@pytest.mark.parametrize("name", ["two", "swallow"])
def test_a_voter_suspects_its_own_firewall_only_after_a_failure_that_a_firewall_can_cause(name):
    finding = next(network.check_ports(with_peer(name=name, outbound=ports(mesh="wrong_key"), inbound=()), None))
    remedy = f"check that the agent on {name} runs and has these ports, and that this machine is still a member"
    assert finding.remedy == remedy


@pytest.mark.parametrize(("warning", "survives"), [("another warning", True), (f"{BROKEN_LINK}: two and three", False)])
def test_doctor_promises_no_failover_between_voters_without_a_connection(warning, survives):
    machines = OWN, replace(PEER, voter=True), replace(PEER, id="3", name="three", voter=True)
    report = replace(ALONE, machines=machines, warnings=(AgentWarning("configuration", warning),))
    (finding,) = cluster.check_quorum(report, has_other_problem=False)
    assert ("survives" in finding.message) == survives


def test_a_wrong_key_fails_the_key_check_but_not_the_port_check():
    report = with_peer(outbound=ports(gate="wrong_key"), inbound=ports(gate="wrong_key"))
    assert [one.status for one in network.check_ports(report, None)] == ["ok"]
    expected = "the cluster key of this machine (ab) differs from that of two"
    assert results(network.check_key("ab", report, None)) == [("problem", expected)]


@pytest.mark.parametrize(("report", "status"), [(with_peer(), "warning"), (ALONE, "problem"), (None, "problem")])
def test_an_unresolvable_join_address_is_only_a_warning_after_joining(report, status):
    survey = Survey(neighbors=(Neighbor("", ("gone.example",), 8946, "unknown_host"),))
    finding = next(network.check_ports(report, survey))
    assert (finding.status, finding.remedy) == (status, "correct the name, or add it to DNS or /etc/hosts")


@pytest.mark.parametrize(
    ("report", "survey", "status"),
    [
        (ALONE, Survey(hears_itself=True), "not_checked"),
        (None, Survey(), "not_checked"),
        (ALONE, Survey(), "problem"),
        (None, Survey(has_interface=False), "problem"),
        (with_peer(), Survey(hears_itself=True), "warning"),
        (ALONE, Survey(strangers=("192.0.2.9",)), "ok"),
    ],
)
def test_the_multicast_check_passes_only_if_another_agent_responds(report, survey, status):
    assert network.check_multicast(report, survey, has_join=False).status == status


def test_on_etcd_doctor_ignores_missing_multicast_and_agents_with_another_key():
    assert network.check_multicast(ALONE, Survey(), has_join=False, on_etcd=True).status == "not_checked"
    beside = Survey(strangers=("192.0.2.9",))
    statuses = [next(network.check_key("ab", ALONE, beside, on_etcd=on_etcd)).status for on_etcd in (False, True)]
    assert statuses == ["problem", "not_checked"]


def test_doctor_warns_about_an_agent_that_has_the_cluster_key_but_is_not_a_member():
    survey = Survey(neighbors=tuple(Neighbor(node, (f"192.0.2.{node}",), 8946, "open") for node in "23"))
    expected = "not in this cluster, although they have its key: 192.0.2.3"
    assert results(network.check_outsiders(with_peer(), survey)) == [("warning", expected)]


def test_clock_skew_between_machines_is_a_problem():
    assert [one.status for one in cluster.check_clocks(ALONE)] == ["not_checked"]
    behind = with_peer(clock_ahead_ms=-300_000, clock_error_ms=-300_000, voter=True)
    assert results(cluster.check_clocks(behind)) == [("problem", "the clock of two is 5 min behind the cluster's time")]
    behind = with_peer(clock_ahead_ms=-300_000, clock_error_ms=-300_000)
    expected = "the clocks of one and two differ by 5 min; schedules follow one"
    assert results(cluster.check_clocks(behind)) == [("problem", expected)]
    split = replace(with_peer(clock_ahead_ms=9000), clocks_agree=False)
    expected = "the clocks of one, two differ by up to 9s, and no majority agrees"
    assert results(cluster.check_clocks(split)) == [("problem", expected)]


def test_doctor_warns_if_machines_run_different_versions():
    expected = "the machines run different versions: 1 on two; 2 on one"
    assert results(cluster.check_versions(with_peer(version="1", protocol=PROTOCOL + 1), "2")) == [
        ("warning", expected)
    ]
    expected = "meshcron 3 is installed, but the agent still runs 2"
    assert results(cluster.check_versions(ALONE, "3")) == [("warning", expected)]


def test_doctor_lists_the_oldest_version_first():
    report = replace(with_peer(version="0.9.0.post7+g1a2b3c4", protocol=PROTOCOL + 1), version="0.10.0")
    expected = "the machines run different versions: 0.9.0.post7+g1a2b3c4 on two; 0.10.0 on one"
    assert results(cluster.check_versions(report, None)) == [("warning", expected)]


@pytest.mark.parametrize(("protocol", "status"), [(PROTOCOL, "ok"), (PROTOCOL + 1, "warning")])
def test_doctor_warns_of_unavailable_features_only_if_protocol_versions_differ(protocol, status):
    """Machines with different release numbers may still support the same protocol, and then all features work."""
    # The same commit has one release number in a wheel, and another in a copy without git history.
    machines = OWN, replace(PEER, version="0.1.0+d1a2b3c4", protocol=protocol)
    [finding] = cluster.check_versions(replace(ALONE, machines=machines), "2")
    assert (finding.status, "unavailable" in finding.remedy) == (status, status == "warning")


def test_doctor_names_the_machine_that_holds_back_an_upgrade():
    report = replace(with_peer(version="0.9.0"), version="0.10.0", held_back="two is older", held_back_remedy="upgrade")
    [finding] = cluster.check_versions(report, None)
    message = "two is older. Versions: 0.9.0 on two; 0.10.0 on one"
    assert (finding.status, finding.message, finding.remedy) == ("warning", message, "upgrade")


def test_doctor_warns_if_one_more_voter_failure_would_lose_the_majority():
    voters = (OWN, replace(PEER, voter=True), replace(PEER, name="three", voter=True, online=False))
    [finding] = cluster.check_quorum(replace(ALONE, machines=voters), has_other_problem=False)
    state = "2 of 3 machines online, the leader is one; offline: three"
    assert (finding.status, finding.message) == (
        "warning",
        f"{state}. The loss of another voter stops all but standalone jobs",
    )


def test_on_etcd_one_machine_is_enough_to_pass_the_quorum_check():
    on_etcd = replace(with_peer(), ledger="etcd")
    expected = "2 of 2 machines online, the leader is one. The cluster survives the loss of 1 machine"
    assert results(cluster.check_quorum(on_etcd, has_other_problem=False)) == [("ok", expected)]
    others = replace(PEER, voter=True, online=False), replace(PEER, name="worker", can_vote=False)
    [finding] = cluster.check_quorum(replace(on_etcd, machines=(OWN, *others)), has_other_problem=False)
    assert finding.message.endswith("offline: two. The loss of the leader stops all but standalone jobs")


@pytest.mark.parametrize(
    ("size", "quota", "statuses"),
    [(699, 1000, ["ok"]), (700, 1000, ["warning"]), (700, 0, ["ok", "not_checked"])],
)
def test_doctor_checks_the_storage_quota_of_the_etcd_server_that_is_fullest(size, quota, statuses):
    members = [EtcdEndpoint(address=f"a:{used}", size_bytes=used, quota_bytes=quota) for used in (1, size, 2)]
    findings = list(cluster.check_etcd(EtcdHealth(url="etcd://a/x", endpoints=tuple(members))))
    assert [one.status for one in findings] == statuses
    assert all("must compact" in one.remedy for one in findings if one.status == "warning")


@pytest.fixture
def doctor(cli, agent, tmp_path):
    """Runs the command against the fake agent, as from another machine. Returns the exit code and the findings."""

    def run(report=ALONE, receivers=()):
        agent.scripted.setdefault(("GET", "/v1/diagnosis"), [Reply(200, msgspec.to_builtins(report))])
        agent.will_respond("GET", "/v1/notify", Reply(200, list(receivers)))
        agent.scripted.setdefault(("GET", "/v1/pause"), [Reply(200, {"tags": []})])
        done = cli("doctor", "--json", "--data-dir", str(tmp_path))
        findings = json.loads(done.stdout)["findings"]
        assert {one["check"] for one in findings} == set(CHECKS)
        assert "meshcron doctor" not in done.stdout
        return done.exit_code, {one["check"]: (one["status"], one["message"], one["remedy"]) for one in findings}

    agent.mesh["applied_index"] = 1
    return run


@pytest.mark.parametrize(("days", "status"), [(1, "ok"), (8, "warning"), (None, "warning")])
def test_a_missing_or_old_backup_causes_a_warning(doctor, agent, now_us, days, status):
    agent.mesh["last_backup"] = days and times.iso(now_us - days * DAY_US)
    code, findings = doctor()
    assert (code, findings["backup"][0]) == (0, status)


def test_doctor_reports_a_problem_for_each_agent_warning_and_for_a_job_that_has_no_machine(doctor, agent):
    agent.jobs["dump"], agent.stranded = make_job("dump", skip_reason=""), frozenset({"dump"})
    warnings = (AgentWarning("receivers", "it fails", "meshcron notify test me"), AgentWarning("disk", "full"))
    code, findings = doctor(
        replace(ALONE, warnings=warnings), [{"name": "me", "last": {"error": "refused"}, "given_up": 0}]
    )
    assert (code, findings["disk"][:2]) == (1, ("problem", "full"))
    assert findings["receivers"] == ("problem", "it fails", "meshcron notify test me")
    assert findings["jobs"][:2] == ("problem", "no online machine has the tags of 1 job: dump")


def test_an_agent_that_refuses_the_token_is_not_called_unresponsive(doctor, agent, monkeypatch):
    monkeypatch.setattr("meshcron.cli.base.local.AgentRecord.runs", True)
    monkeypatch.setattr("meshcron.cli.base.local.AgentRecord.reached_by", lambda *_: True)
    monkeypatch.setattr("meshcron.cli.doctor.machine.read_key", lambda *_: (ClusterKey(sha256().digest()), None))
    refusal = {"code": "forbidden", "message": "a user token cannot do this", "hint": ""}
    agent.will_respond("GET", "/v1/diagnosis", Reply(403, {"error": refusal}))
    code, findings = doctor()
    assert (code, findings["agent"][:2]) == (5, ("not_checked", refusal["message"]))
    assert findings["ports"][1] == "connections to and from members: needs a report from the agent"
    assert findings["multicast"][1] == "needs a report from the agent"


def test_a_message_that_quotes_a_separator_is_not_cut(doctor):
    warning = AgentWarning("receivers", "the server says: Busy. Try: later; sorry", "meshcron notify test me")
    findings = doctor(replace(ALONE, warnings=(warning,)), [{"name": "me", "last": {"error": "Busy"}, "given_up": 0}])[
        1
    ]
    assert findings["receivers"] == ("problem", warning.text, warning.remedy)


def test_a_receiver_that_was_never_notified_is_reported_as_not_checked(doctor):
    """No real notification has been sent to a receiver yet, so `doctor` cannot tell whether the receiver works."""
    receiver = {"name": "me", "kind": "mail", "last": None, "given_up": 0}
    status, message, remedy = doctor(ALONE, [receiver])[1]["receivers"]
    # There is no remedy: a delivery by `notify test` is not recorded, so that command would not change the finding.
    assert (status, remedy) == ("not_checked", "")
    assert "tests do not count" in message


@pytest.mark.parametrize("last", [None, {"error": ""}])
def test_doctor_warns_about_lost_notifications_after_a_repair(doctor, last):
    finding = doctor(ALONE, [{"name": "me", "kind": "ping", "last": last, "given_up": 2}])[1]["receivers"]
    assert finding == ("warning", "me has missed 2 notifications", "meshcron history --problems")


@pytest.mark.parametrize(
    ("report", "kind", "is_recommended"),
    [
        (ALONE, "webhook", True),
        (with_peer(voter=False), "mail", True),
        (ALONE, "ping", False),
        (replace(ALONE, machines=(OWN, OWN, OWN)), "webhook", False),
    ],
)
def test_doctor_recommends_external_monitoring_for_a_cluster_with_one_voter(report, kind, is_recommended):
    client = SimpleNamespace(get=lambda *_, **__: [{"name": "me", "kind": kind, "last": {"error": ""}, "given_up": 0}])
    advice = [(one.status, one.message) for one in cluster.check_receivers(report, client) if one.remedy]
    message = "if one fails while no other machine is online, only an outside check can notify you"
    assert advice == [("ok", message)] * is_recommended


def test_doctor_warns_about_a_misconfigured_receiver(doctor):
    check = Receiver(kind="webhook", to="https://hc-ping.com/0b5f7c1e-3a52-4d0c-9a41-6e2f8d7b1c90")
    stored = {"name": "check", "kind": "webhook", "last": {"error": ""}, "warnings": kind_warnings("check", check)}
    assert doctor(ALONE, [stored | {"given_up": 0}])[1]["receivers"] == (
        "warning",
        "check: it is a webhook, so Healthchecks takes each failure for a success",
        "meshcron notify add check URL --kind ping --replace",
    )


def test_a_check_is_reported_as_not_checked_if_its_api_request_fails(doctor, agent):
    agent.will_respond("GET", "/v1/jobs", refused(503, "no_leader", "no leader at the moment"))
    assert doctor()[1]["jobs"] == ("not_checked", "no leader at the moment", "")


@pytest.mark.parametrize(
    ("reply", "code"),
    [
        (Reply(200, {"id": 1}), 4),
        (refused(401, "unauthenticated", "no token"), 5),
        (refused(503, "no_leader", "no leader"), 1),
        (Reply(200, b"<html>"), 1),
    ],
)
def test_no_check_passes_if_the_diagnosis_request_to_the_agent_fails(doctor, agent, reply, code):
    agent.will_respond("GET", "/v1/diagnosis", reply)
    exit_code, findings = doctor()
    assert (exit_code, [check for check, (status, *_) in findings.items() if status == "ok"]) == (code, [])


RENAMED = "if it was renamed or replaced: meshcron members reassign nas NEW_NAME"


@pytest.mark.parametrize(
    ("settings", "stranded"),
    [
        ({"tags": {"meshcron.host": "nas"}}, {"a"}),
        ({"tags": {"meshcron.host": "nas:1"}}, {"a"}),
        ({"needs": ["nas"]}, ()),
    ],
)
def test_doctor_reports_a_problem_if_a_job_names_an_unknown_machine(doctor, agent, settings, stranded):
    agent.jobs["a"], agent.stranded = make_job("a", skip_reason="", **settings), frozenset(stranded)
    agent.jobs["off"] = make_job("off", skip_reason="", disabled=True, **settings)
    code, findings = doctor()
    assert (code, findings["jobs"]) == (1, ("problem", "no machine is named nas, so 1 job cannot run: a", RENAMED))


def test_a_pause_that_names_an_unknown_machine_causes_a_warning(doctor, agent):
    tags = [{"tag": tag} for tag in ("meshcron.host=nas", "meshcron.host=one", "role=web")]
    agent.will_respond("GET", "/v1/pause", Reply(200, {"tags": tags}))
    remedy = f"{RENAMED}; otherwise: meshcron resume --on nas"
    assert doctor()[1]["jobs"] == ("warning", "no machine is named nas, so its pause has no effect", remedy)


def test_doctor_summarizes_its_warnings_if_many_jobs_have_too_short_a_start_deadline(doctor, agent):
    advice = {"field": "schedule", "level": "warning", "text": "too short", "remedy": ""}
    agent.will_respond("GET", "/v1/advice", Reply(200, [advice | {"job": name} for name in "abcdefg"]))
    assert doctor()[1]["jobs"][:2] == ("warning", "the start deadline is also too short for f, g")


@pytest.mark.parametrize(("is_voter", "status"), [(True, "warning"), (False, "ok")])
def test_a_job_that_wakes_a_voter_causes_a_warning(doctor, agent, is_voter, status):
    agent.members.append(make_member("nas", voter=is_voter))
    agent.jobs["backup"] = make_job("backup", skip_reason="", wake=True, needs=["nas"])
    found, _, remedy = doctor()[1]["jobs"]
    assert (found, "sometimes_offline true" in remedy) == (status, is_voter)


@pytest.mark.parametrize("is_online", [True, False])
def test_doctor_warns_if_machines_that_sleep_are_voters_alongside_an_always_on_server(is_online):
    laptop = replace(PEER, voter=True, sometimes_offline=True, online=is_online)
    machines = (OWN, laptop, replace(laptop, name="nas", online=True))
    finding, *_ = cluster.check_quorum(replace(ALONE, machines=machines), has_other_problem=False)
    assert finding.status == "warning"
    assert finding.message.startswith("sometimes offline, but still voting: nas, two.")


def test_doctor_points_out_the_only_voter_if_all_other_machines_sleep():
    """Machines that sleep do not vote, so the cluster does not survive the loss of its only server."""
    laptop = replace(PEER, sometimes_offline=True, online=False)
    machines = (OWN, laptop, replace(laptop, name="nas"))
    state = "1 of 3 machines online (nas and two are asleep), the leader is one. "
    state += "It is the only voter, so only standalone jobs start while it is offline"
    assert results(cluster.check_quorum(replace(ALONE, machines=machines), has_other_problem=False)) == [("ok", state)]


@pytest.mark.parametrize(
    ("third", "has_second_remedy"),
    [
        ({"sometimes_offline": True}, True),
        ({"sometimes_offline": True, "online": False}, True),
        ({"can_vote": False}, False),
    ],
)
def test_doctor_warns_that_two_servers_and_a_non_voting_machine_have_no_failover(third, has_second_remedy):
    """With two servers and a laptop that may not vote, only one server is a voter. If it fails, the other cannot take
    over."""
    machines = (OWN, PEER, replace(PEER, name="laptop", **third))
    [finding] = cluster.check_quorum(replace(ALONE, machines=machines), has_other_problem=False)
    message = "one is the only voter: if it fails, two cannot take over, and only standalone jobs start"
    assert (finding.status, finding.message) == ("warning", message)
    assert finding.remedy.startswith("add a third machine that is always on")
    assert ('let laptop vote: run "meshcron config unset sometimes_offline"' in finding.remedy) == has_second_remedy


@pytest.mark.parametrize(("is_voter", "ledger"), [(True, "embedded"), (False, "etcd")])
def test_doctor_confirms_failover_for_two_servers_if_there_is_a_third_voter_or_etcd(is_voter, ledger):
    server = replace(PEER, voter=is_voter)
    machines = (OWN, server, replace(server, name="laptop", sometimes_offline=not is_voter))
    [finding] = cluster.check_quorum(replace(ALONE, machines=machines, ledger=ledger), has_other_problem=False)
    assert (finding.status, "survives the loss of" in finding.message) == ("ok", True)


@pytest.mark.parametrize(
    ("fields", "ledger", "is_named"),
    [
        ({}, "embedded", True),
        ({}, "etcd", False),
        ({"online": True}, "embedded", False),
        ({"voter": False}, "embedded", False),
        ({"sometimes_offline": True}, "embedded", False),
    ],
)
def test_without_a_leader_doctor_names_sometimes_offline_if_an_offline_voter_lacks_it(fields, ledger, is_named):
    machines = (OWN, replace(replace(PEER, online=False, voter=True), **fields))
    report = replace(ALONE, machines=machines, ledger=ledger, why_no_writes="no majority of the voters")
    [finding] = cluster.check_quorum(report, has_other_problem=False)
    assert (finding.status, "config set sometimes_offline true" in finding.remedy) == ("problem", is_named)


def test_doctor_does_not_advise_a_removed_machine_to_start_the_others():
    machines = (OWN, replace(PEER, online=False, voter=True))
    report = replace(ALONE, machines=machines, why_no_writes=f"this agent is no longer a member: {REMOVED}")
    [finding] = cluster.check_quorum(report, has_other_problem=False)
    assert (finding.status, REMOVED in finding.message) == ("problem", True)
    assert finding.remedy == f'retire it with "meshcron uninstall". To add it again, {HOW_TO_REJOIN}'


def test_doctor_advises_starting_offline_machines_but_not_sleeping_ones():
    down = replace(PEER, online=False)
    machines = (OWN, down, replace(down, name="nas", sometimes_offline=True))
    [finding] = cluster.check_quorum(replace(ALONE, machines=machines), has_other_problem=False)
    assert (finding.status, finding.remedy.partition(", or")[0]) == ("warning", "start two")


@pytest.mark.parametrize(("status", "is_found"), [("overdue", True), ("acknowledged", False)])
def test_doctor_warns_about_a_job_that_needs_attention(doctor, agent, status, is_found):
    agent.jobs["dump"] = make_job("dump", skip_reason="", health={"status": status, "needs_attention": is_found})
    code, findings = doctor()
    warning = "warning", "1 job with the status overdue: dump", "meshcron show dump"
    assert (code, findings["jobs"] == warning) == (0, is_found)


def test_a_job_whose_machine_sleeps_is_no_problem(doctor, agent):
    laptop = make_member("laptop", voter=False)
    laptop["Tags"], laptop["facts"]["meshcron.sometimes_offline"] = {"role": "laptop"}, "true"
    agent.members.append(laptop)
    agent.jobs["dump"] = make_job("dump", skip_reason="", tags={"role": "laptop"}, start_deadline="24h")
    agent.stranded = frozenset({"dump"})
    assert doctor()[1]["jobs"][0] == "ok"


@pytest.mark.parametrize(
    ("job", "voter", "is_advised"),
    [
        ({}, False, True),
        ({}, True, False),
        ({"standalone": True}, False, False),
        ({"lock": "db"}, False, False),
        ({"schedule": "@manually"}, False, False),
        ({"tags": {"meshcron.os": "linux:1"}}, False, False),
        ({"tags": {"role": "server"}}, False, False),
    ],
)
def test_doctor_suggests_standalone_for_jobs_that_could_run_without_the_only_voter(
    doctor, agent, job, voter, is_advised
):
    agent.members[:] = [make_member("one", Tags={"role": "server"}), make_member("two", voter=voter)]
    agent.jobs["dump"] = make_job("dump", skip_reason="", **job)
    finding = doctor(with_peer())[1]["jobs"]
    advice = "ok", "1 job could also start while the only voter is offline: dump", "meshcron set JOB --standalone"
    assert (finding == advice) is is_advised


@pytest.mark.parametrize(("sleeps", "state", "status"), [(False, 4, "warning"), (True, 1, "warning"), (True, 4, "ok")])
def test_doctor_warns_if_a_machine_that_is_not_asleep_has_not_reported_its_standalone_jobs(
    doctor, agent, sleeps, state, status
):
    facts = {"meshcron.sometimes_offline": "true"} if sleeps else {}
    agent.members.append(make_member("nas", voter=False, Status=state, facts=facts))
    notes = {"notes": [{"kind": "no_report", "machine": "nas"}]}
    agent.jobs["dump"] = make_job("dump", skip_reason="", standalone=True, standalone_state=notes, start_deadline="24h")
    found, message, _ = doctor()[1]["jobs"]
    assert (found, message == "no report from nas about 1 standalone job: dump") == (status, status == "warning")


@pytest.mark.parametrize(
    ("facts", "settings", "remedy"),
    [
        ({"user": "root"}, {}, "meshcron config set run_as anna"),
        ({"user": "root", "run_as": "www"}, {}, "meshcron config set run_as www anna"),
        ({"user": "bob", "run_as": "anna"}, {}, "run the agent as root instead of bob, with anna in run_as"),
        ({"user": "root", "run_as": "www,anna"}, {}, ""),
        ({"user": "anna"}, {}, ""),
        ({}, {}, ""),
        ({"user": "root"}, {"tags": {"role": "db"}}, ""),
        ({"user": "root"}, {"on_parent": True}, ""),
    ],
)
def test_a_machine_that_may_not_run_a_job_as_its_user_is_a_problem(doctor, agent, facts, settings, remedy):
    """Jobs run as `anna`, which only one of two machines allows. The finding names only the other machine. This can
    happen if a replaced machine has lost its `run_as` setting."""
    agent.members = [
        make_member("one", facts={f"meshcron.{key}": value for key, value in facts.items()}),
        make_member("two", Tags={"role": "db"}, facts={"meshcron.user": "anna"}),
    ]
    agent.jobs = {name: make_job(name, skip_reason="", run_as_user="anna", **{"tags": {}} | settings) for name in "ab"}
    code, findings = doctor()
    problem = ("problem", "one may not run jobs as anna, so 2 jobs will fail: a, b", f"on one: {remedy}")
    assert (code, findings["jobs"] == problem) == ((1, True) if remedy else (0, False))


def test_one_command_allows_all_users_that_a_machine_refuses(doctor, agent):
    agent.members = [make_member("one", facts={"meshcron.user": "root", "meshcron.run_as": "www"})]
    users = {"a": "ben", "b": "anna", "c": "www", "d": "ben"}
    agent.jobs = {name: make_job(name, skip_reason="", run_as_user=user, tags={}) for name, user in users.items()}
    assert doctor(ALONE)[1]["jobs"] == (
        "problem",
        "one may not run jobs as anna, ben, so 3 jobs will fail: a, b, d",
        "on one: meshcron config set run_as www anna ben",
    )


@pytest.mark.parametrize(("own", "remedy"), [("root", ""), ("bob", "on one: run the agent as root instead of bob")])
def test_a_job_of_root_is_a_problem_only_for_an_unprivileged_agent(doctor, agent, own, remedy):
    agent.members = [make_member("one", facts={"meshcron.user": own})]
    agent.jobs = {"a": make_job("a", skip_reason="", run_as_user="root", tags={})}
    code, findings = doctor(ALONE)
    assert (code, findings["jobs"][2]) == (1 if remedy else 0, remedy)


def test_doctor_summarizes_a_mistake_that_many_jobs_share_and_repeats_none_of_its_own_checks(doctor, agent):
    advice = [{"job": name, "field": "command", "text": f'"{name}" hides a failure'} for name in "abcdefg"]
    advice += [{"job": "h", "field": field, "text": field} for field in ("tags", "needs", "wake", "reboots")]
    agent.will_respond("GET", "/v1/advice", Reply(200, [one | {"level": "warning", "remedy": ""} for one in advice]))
    assert doctor()[1]["jobs"][:2] == ("warning", "the same applies to 2 more jobs: f, g")


@pytest.mark.parametrize("direction", ["outbound", "inbound"])
def test_a_handshake_timeout_names_the_timing_setting(direction):
    (finding,) = network.check_ports(with_peer(**{direction: ports(gate="silent")}), None)
    assert finding.message.endswith("the handshake timed out")
    assert 'timing = "slow"' in finding.remedy
