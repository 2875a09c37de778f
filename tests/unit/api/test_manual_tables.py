"""The tables of the API reference that are not generated agree with the code."""

from __future__ import annotations

import re
from itertools import cycle
from pathlib import Path

from meshcron.api.routes import HTTP_ERRORS, STATUS
from meshcron.domain.diagnosis import EtcdEndpoint, EtcdHealth
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

REFERENCE = Path(__file__).parents[3] / "docs" / "reference"


def test_the_table_of_errors_has_each_code_with_its_status() -> None:
    rows = re.findall(r"(?m)^\| ([\d, ]+) \|([^|]*)\|", (REFERENCE / "api.md").read_text(encoding="utf-8"))
    documented = {
        (code, int(status))
        for statuses, codes in rows
        for code, status in zip(re.findall(r"\w+", codes), cycle(statuses.split(",")))
    }
    returned = {(vars(kind)["code"], int(status)) for kind, status in STATUS.items() if "code" in vars(kind)}
    returned |= {(code, int(status)) for status, (code, _, _) in HTTP_ERRORS.items()}
    assert returned - documented == set()


def test_the_tables_of_metrics_have_exactly_the_metrics_of_an_agent(admin: Client, cluster: FakeCluster) -> None:
    cluster.etcd = EtcdHealth(url="etcd://a:1/x", endpoints=(EtcdEndpoint(address="a:1"),))
    served = re.findall(r"(?m)^# TYPE (\w+)", admin("GET", "/metrics").body.decode())
    documented = re.findall(r"`(meshcron_\w+)", (REFERENCE / "api-metrics.md").read_text(encoding="utf-8"))
    assert set(documented) == set(served)
