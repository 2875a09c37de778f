"""When commands explain a machine that accepts no connections, and when they warn."""

from types import SimpleNamespace

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.machine import leaving
from meshcron.domain.notices import SOMETIMES_OFFLINE
from tests.unit.cli.conftest import Reply, make_member

OPEN = {"voter": False, "role": "standby", "closed_ports": [], "facts": {"meshcron.os": "linux"}}
VOTER = OPEN | {"voter": True, "role": "voter"}
LEADER = VOTER | {"leader": True, "role": "leader"}
WORKER = {"role": "worker"}
CLOSED = OPEN | {"closed_ports": [8946, 8947, 8948]}
LAPTOP = {"facts": {SOMETIMES_OFFLINE: "true"}}


def members(*kinds):
    return [make_member(name, **kind) for name, kind in zip("abcd", kinds, strict=False)]


def test_members_names_the_ports_that_would_give_three_voters_without_changing_the_table(cli, agent):
    agent.members = members(VOTER, OPEN, OPEN)
    table = cli("members").stdout
    agent.members = members(VOTER, OPEN, CLOSED)
    result = cli("members")
    assert result.stdout == table
    assert result.stderr.splitlines() == [
        "The leader cannot connect to c. It runs jobs, but cannot get a vote.",
        (
            "warning: the cluster has fewer than 3 voters, because the leader cannot connect to c. Try: allow inbound "
            'TCP ports 8946, 8947 and 8948 there, or end this warning with voter = "never" there, which is permanent'
        ),
    ]


@pytest.mark.parametrize(
    ("kinds", "warns"),
    [
        pytest.param([VOTER, CLOSED, CLOSED], True, id="three servers"),
        pytest.param([VOTER | LAPTOP, CLOSED | LAPTOP, CLOSED | LAPTOP], True, id="only laptops"),
        pytest.param([VOTER, CLOSED], False, id="two servers"),
        pytest.param([VOTER, VOTER, VOTER, CLOSED], False, id="three voters"),
        pytest.param([VOTER, OPEN, OPEN, CLOSED], False, id="three voters soon"),
        pytest.param([VOTER, OPEN, CLOSED | {"role": "worker"}], False, id="worker"),
        pytest.param([VOTER, CLOSED | LAPTOP, CLOSED | LAPTOP], False, id="laptops beside a server"),
        pytest.param([VOTER, OPEN | {"Status": 4}, CLOSED], False, id="offline server"),
    ],
)
def test_members_always_explains_but_warns_only_of_lost_failover(cli, agent, kinds, warns):
    agent.members = members(*kinds)
    stderr = cli("members").stderr
    assert ("but cannot get a vote" in stderr, "warning" in stderr) == (True, warns)


@pytest.mark.parametrize(
    ("kinds", "voters", "servers"),
    [
        pytest.param([VOTER | LAPTOP, CLOSED], "a", "b", id="one laptop"),
        pytest.param([VOTER | LAPTOP] * 3 + [CLOSED], "a, b, c", "d", id="three laptops"),
        pytest.param([VOTER | LAPTOP, CLOSED, CLOSED, CLOSED], "a", "b, c, d", id="three servers"),
    ],
)
def test_members_names_the_ports_of_the_servers_if_only_laptops_vote(cli, agent, kinds, voters, servers):
    agent.members = members(*kinds)
    assert (
        f"warning: every voter is sometimes offline ({voters}), and only standalone jobs start meanwhile. "
        f"Try: allow inbound TCP ports 8946, 8947 and 8948 on {servers}, so that the votes move there"
    ) in cli("members").stderr.splitlines()


@pytest.mark.parametrize(
    "others",
    [
        pytest.param([CLOSED | LAPTOP], id="another laptop"),
        pytest.param([CLOSED | {"facts": {}}], id="perhaps another laptop"),
        pytest.param([CLOSED | {"role": "worker"}], id="worker"),
        pytest.param([CLOSED | {"Status": 2}], id="leaving server"),
        pytest.param([CLOSED, OPEN], id="an open server votes soon"),
    ],
)
def test_a_voting_laptop_is_no_warning_unless_closed_ports_are_the_cause(cli, agent, others):
    agent.members = members(VOTER | LAPTOP, *others)
    assert "warning" not in cli("members").stderr


def test_a_voting_laptop_is_no_warning_on_etcd_where_a_closed_server_can_lead(cli, agent):
    agent.mesh = {"ledger": "etcd"}
    agent.members = members(VOTER | LAPTOP, CLOSED)
    assert "warning" not in cli("members").stderr


def test_uninstall_does_not_wait_for_a_closed_machine_to_take_over():
    client = SimpleNamespace(get=lambda _: members(VOTER, CLOSED))
    with pytest.raises(Failure, match=r"none can take over\. Allow inbound TCP ports 8946, 8947 and 8948 on b\."):
        leaving.is_last(client, "a")
    assert not leaving.is_last(client, "b")


NO_OPEN_MACHINE = (
    "warning: a cannot finish leaving: no other machine accepts connections, so none can take over. "
    "Allow inbound TCP ports 8946, 8947 and 8948 on b\n"
)


def accept_removals(agent):
    agent.will_respond("POST", "/v1/leave", Reply(202, {"name": "a"}))
    for name in "abc":
        agent.will_respond("DELETE", f"/v1/members/{name}", Reply(202, {"name": name}))


@pytest.mark.parametrize(
    ("command", "third", "expected"),
    [
        pytest.param("members rm a", CLOSED, NO_OPEN_MACHINE, id="the only open machine"),
        pytest.param("leave", CLOSED, NO_OPEN_MACHINE, id="leave"),
        pytest.param("members rm c a", OPEN, NO_OPEN_MACHINE, id="both open machines"),
        pytest.param("members rm a", OPEN | WORKER, NO_OPEN_MACHINE, id="an open worker stays"),
        pytest.param("members rm a", OPEN, "", id="an open standby stays"),
        pytest.param("members rm c", OPEN, "", id="the leader stays"),
    ],
)
def test_a_removal_warns_if_only_closed_machines_could_take_over(cli, agent, command, third, expected):
    agent.members = members(LEADER, CLOSED, third)
    accept_removals(agent)
    result = cli(*command.split())
    assert (result.exit_code, result.stderr) == (0, expected)


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        pytest.param(CLOSED, NO_OPEN_MACHINE, id="closed"),
        pytest.param(CLOSED | WORKER, "are workers, so none can take over. Start or add a machine", id="worker"),
        pytest.param(OPEN | {"Status": 4}, "no other machine is online to take over. Start b", id="offline"),
    ],
)
def test_members_explains_why_the_leader_is_still_leaving(cli, agent, other, expected):
    agent.members = members(LEADER | {"Status": 2}, other)
    assert expected in cli("members").stderr
