"""The status page, health and readiness over HTTP."""

from __future__ import annotations

import pytest
from prometheus_client.parser import text_string_to_metric_families

from meshcron.domain.diagnosis import EtcdEndpoint, EtcdHealth
from meshcron.domain.notices import Delivery
from meshcron.formats.protocol import PROTOCOL
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster


def test_status_page_shows_the_agent_and_the_member_count(admin: Client) -> None:
    """The response has the member count twice: in the `serf` section, for Dkron's clients, and in meshcron's own `mesh`
    section."""
    page = admin("GET", "/v1/").json
    assert page["agent"] == {"name": "agent1", "version": "0.1.0", "protocol": PROTOCOL}
    assert (page["serf"]["members"], page["mesh"]["members"]) == ("2", 2)


def test_health_and_readiness_routes_need_no_token(stranger: Client, cluster: FakeCluster) -> None:
    """Without a leader, `/ready` returns 503 with the reason, while `/health` still returns 200."""
    assert stranger("GET", "/health").json == {"status": "healthy"}
    assert stranger("GET", "/ready").json == {"status": "ready"}
    cluster.no_leader()
    response = stranger("GET", "/ready")
    assert (response.status, response.error["message"], response.headers["Retry-After"]) == (503, "no leader", "1")
    assert stranger("GET", "/health").status == 200


def metrics(client: Client) -> dict[tuple[str, ...], float]:
    """Fetch and parse `/metrics`. Return each value by its metric name and label values."""
    response = client("GET", "/metrics")
    assert response.headers["Content-Type"].startswith("text/plain; version=")
    families = text_string_to_metric_families(response.body.decode())
    return {(each.name, *each.labels.values()): each.value for one in families for each in one.samples}


def test_metrics_report_agent_state_and_refusals_and_need_a_token(
    admin: Client, stranger: Client, cluster: FakeCluster
) -> None:
    found = metrics(admin)
    assert (found["meshcron_up",], found["meshcron_ready",], found["meshcron_is_leader",]) == (1, 1, 1)
    assert (found["meshcron_members", "alive"], found["meshcron_members", "failed"]) == (2, 0)
    assert found["meshcron_voters",] == 2
    assert found["meshcron_refused_total", "gate", "handshake"] == 3
    assert found["meshcron_refused_total", "api", "wrong_token"] == 0
    assert stranger("GET", "/metrics").status == 401
    cluster.no_leader()
    found = metrics(admin)
    assert (found["meshcron_ready",], found["meshcron_is_leader",], found["meshcron_has_leader",]) == (0, 0, 0)


def test_wrong_tokens_are_counted_in_the_metrics_but_missing_tokens_are_not(admin: Client, port: int) -> None:
    Client(port)("GET", "/v1/")
    for _ in range(3):
        assert Client(port, "wrong")("GET", "/v1/").status == 401
    assert metrics(admin)["meshcron_refused_total", "api", "wrong_token"] == 3


def test_the_debug_vars_route_reports_the_agent_name_memory_use_and_cluster_status(viewer: Client) -> None:
    """Monitoring tools for Go programs, such as Dkron, read `/debug/vars`. The agent serves this route too, and gives
    its memory use in bytes."""
    shown = viewer("GET", "/debug/vars").json
    assert shown.pop("memstats")["Sys"] > 10 * 2**20
    assert shown == {"cmdline": ["meshcron"], "node": "agent1", "mesh": viewer("GET", "/v1").json["mesh"]}


def test_etcd_health_appears_in_the_status_page_and_the_metrics(admin: Client, cluster: FakeCluster) -> None:
    """The status page and the metrics show which etcd endpoints are up. An endpoint that is down has no size metric,
    because 0 would look like an empty database."""
    assert [key for key in metrics(admin) if "etcd" in key[0] or "ledger" in key[0]] == [
        ("meshcron_ledger_info", "embedded")
    ]
    healthy = EtcdEndpoint(address="a:1", version="3.4.23", size_bytes=1, quota_bytes=10)
    cluster.etcd = EtcdHealth(url="etcd://a:1,b:1/x", endpoints=(healthy, EtcdEndpoint(address="b:1", problem="down")))
    assert {key: value for key, value in metrics(admin).items() if "etcd" in key[0]} == {
        ("meshcron_etcd_up",): 1,
        ("meshcron_etcd_endpoint_up", "a:1"): 1,
        ("meshcron_etcd_endpoint_up", "b:1"): 0,
        ("meshcron_etcd_size_bytes", "a:1"): 1,
        ("meshcron_etcd_quota_bytes", "a:1"): 10,
    }
    page = admin("GET", "/v1/").json
    assert (page["mesh"]["ledger"], page["serf"]["ledger"], "etcd" in page["serf"]) == ("etcd", "etcd", False)
    assert [one["problem"] for one in page["mesh"]["etcd"]["endpoints"]] == ["", "down"]


def test_metrics_show_a_receiver_as_failing_until_it_works_or_is_removed(admin: Client, cluster: FakeCluster) -> None:
    admin("POST", "/v1/notify", {"name": "chat", "to": "https://hooks.example.org/a"})
    for error in ("connection refused", ""):
        cluster.delivered = [Delivery(receiver="chat", error=error, at_wall_us=1)]
        assert metrics(admin)["meshcron_receiver_failing", "chat"] == bool(error)
    admin("DELETE", "/v1/notify/chat")
    assert ("meshcron_receiver_failing", "chat") not in metrics(admin)


@pytest.mark.parametrize(
    ("has_jobs", "reported", "expected"),
    [
        (False, PROTOCOL + 1, PROTOCOL + 1),
        (True, PROTOCOL + 1, PROTOCOL),
        (False, PROTOCOL, PROTOCOL),
        (False, 0, PROTOCOL),
    ],
)
def test_the_first_job_can_use_the_next_protocol_if_all_machines_support_it(
    admin: Client, cluster: FakeCluster, has_jobs: bool, reported: int, expected: int
) -> None:
    cluster.protocols, cluster.failed = {"agent1": PROTOCOL + 1, "agent2": reported}, {"agent2"}
    if has_jobs:
        cluster.add_job("a")
    assert admin("GET", "/v1").json["mesh"]["job_protocol"] == expected
