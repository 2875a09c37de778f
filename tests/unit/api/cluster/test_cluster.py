"""The API routes for the members and the leader of the cluster."""

from __future__ import annotations

import pytest

from meshcron.domain.commands import AssignTags, RemoveMember
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster


def test_member_list_is_counted_paged_and_sorted(admin: Client) -> None:
    response = admin("GET", "/v1/members")
    assert [each["Name"] for each in response.json] == ["agent1", "agent2"]
    assert response.headers["X-Total-Count"] == "2"
    assert [each["Name"] for each in admin("GET", "/v1/members?_start=1").json] == ["agent2"]
    assert [each["Name"] for each in admin("GET", "/v1/members?_sort=Name&_order=DESC").json] == ["agent2", "agent1"]
    assert admin("GET", "/v1/members?_sort=nonsense").error["field"] == "_sort"


def test_member_list_shows_the_load_and_capacity_of_each_machine(admin: Client) -> None:
    """An agent of an older release reports nothing, so its fields are null. Sorting by such a field still works."""
    reporting, silent = admin("GET", "/v1/members").json
    keys = ("slots", "cpus", "load", "started_at", "heard_ms")
    assert [reporting[key] for key in keys] == [8, 4, 0.42, "2030-01-01T00:00:00Z", 38]
    assert [silent[key] for key in keys] == [None, None, None, None, 38]
    assert [each["Name"] for each in admin("GET", "/v1/members?_sort=load").json] == ["agent2", "agent1"]


def test_member_list_supports_the_sort_parameters_of_react_admin(admin: Client) -> None:
    """react-admin sorts every list by `id`, and by any column that the user clicks."""
    page = "_start=0&_end=10&_order=ASC"
    assert [each["id"] for each in admin("GET", f"/v1/members?_sort=id&{page}").json] == ["node-1", "node-2"]
    for column in ("Addr", "Status", "voter", "statusText"):
        assert admin("GET", f"/v1/members?_sort={column}&{page}").status == 200
    newest = admin("GET", "/v1/members?_sort=Addr&_start=0&_end=1&_order=DESC")
    assert ([each["Addr"] for each in newest.json], newest.headers["X-Total-Count"]) == (["10.0.0.2"], "2")
    assert admin("GET", f"/v1/members?_sort=Tags&{page}").error["field"] == "_sort"
    assert admin("GET", f"/v1/tokens?_sort=id&{page}").status == 200


def test_leader_route_returns_the_leader_or_503(admin: Client, cluster: FakeCluster) -> None:
    assert admin("GET", "/v1/leader").json == admin("GET", "/v1/members").json[0]
    cluster.no_leader()
    response = admin("GET", "/v1/leader")
    assert (response.status, response.error["code"], response.headers["Retry-After"]) == (503, "no_leader", "1")


def test_the_isleader_route_returns_200_on_the_leader_and_404_on_other_agents(
    admin: Client, cluster: FakeCluster
) -> None:
    assert admin("GET", "/v1/isleader").status == 200
    cluster.leader = "agent2"
    assert admin("GET", "/v1/isleader").status == 404
    assert b"this agent does not lead" in admin("GET", "/v1/isleader").body
    cluster.no_leader()
    assert admin("GET", "/v1/isleader").status == 404


def test_the_api_does_not_confuse_its_agent_with_a_member_that_took_its_name(
    admin: Client, cluster: FakeCluster
) -> None:
    """While this agent was offline, another member took its name. `/v1/isleader` and `/v1/leave` still refer to this
    agent, because they identify it by its node id."""
    cluster.names = {"node-2": "agent1", "node-1": "agent1~1"}
    assert admin("GET", "/v1/isleader").status == 404
    cluster.leader = "agent1~1"
    assert admin("GET", "/v1/isleader").status == 200
    response = admin("POST", "/v1/leave")
    assert (response.status, response.json) == (202, {"name": "agent1~1", "id": "node-1", "leaving": True})
    assert [command for command, _ in cluster.commands] == [RemoveMember("node-1", "admin@127.0.0.1")]


def test_member_can_be_removed_by_name_or_node_id(admin: Client, cluster: FakeCluster) -> None:
    for named in ("agent2", "node-2"):
        assert admin("DELETE", f"/v1/members/{named}").json == {"name": "agent2", "id": "node-2", "leaving": True}


def test_member_tags_are_assigned_and_removed(admin: Client, cluster: FakeCluster) -> None:
    """A null value in the PATCH body removes a tag."""
    response = admin("PATCH", "/v1/members/agent2/tags", {"role": "wéb <b>", " zone": None})
    assert (response.status, response.json["Name"]) == (200, "agent2")
    wanted = AssignTags("agent2", {"role": "wéb <b>", "zone": None}, "admin@127.0.0.1")
    assert [command for command, _ in cluster.commands] == [wanted]


@pytest.mark.parametrize(
    "body",
    [
        *({"meshcron.host": "a"}, {" meshcron.os": None}, {"": "a"}, {"a=b": "c"}, {"a": "b:2"}, {"a": 1}),
        *({"a": "b\nc"}, {"a": "b" * 255}, {"a": "1", "a ": "2"}, dict.fromkeys(map(str, range(101)), "a")),
    ],
)
def test_invalid_member_tags_are_rejected_before_they_reach_the_leader(
    admin: Client, cluster: FakeCluster, body: dict[str, object]
) -> None:
    response = admin("PATCH", "/v1/members/agent2/tags", body)
    assert (response.status, response.error["field"], cluster.commands) == (400, "tags", [])
