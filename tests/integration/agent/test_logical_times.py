"""Container, HTTP and standalone jobs get MESHCRON_LOGICAL_TIME and MESHCRON_LOGICAL_DATE."""

from __future__ import annotations

import os
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from tests.fake_engine import fake_engine
from tests.integration.agent.http_site import site
from tests.integration.agent.real_agent import RealAgent, wait_for

__all__ = ["site"]

pytestmark = pytest.mark.slow

ZONE = "Asia/Kathmandu"
SCHEDULED = {"schedule": "* * * * * *", "timezone": ZONE, "concurrency": "allow"}


@pytest.fixture
def agent(tmp_path):
    """Its `docker exec` prints the variables that the container would get."""
    fake_engine(tmp_path / "docker", {"db": {}})
    (tmp_path / "docker.exec").write_text('grep ^MESHCRON_LOGICAL_ "${2#*=}" | sort -r | cut -d= -f2')
    real = RealAgent(tmp_path / "data")
    real.start(PATH=f"{tmp_path}:{os.environ['PATH']}")
    yield real
    real.stop()


def first_success(agent):
    """The first successful execution of `job`, and the two values that it must have got."""
    found = wait_for(lambda: [one for one in agent.executions("job") if one["success"]], "a success")[0]
    time = datetime.fromisoformat(found["scheduled_at"]).astimezone(ZoneInfo(ZONE))
    assert found["logical_time"] == time.isoformat()
    return found, [time.isoformat(), f"{time:%F}"]


@pytest.mark.parametrize("fields", [{"container": "db"}, {"standalone": True}], ids=["container", "standalone"])
def test_a_command_gets_both_variables(agent, fields):
    agent.add("job", "echo $MESHCRON_LOGICAL_TIME $MESHCRON_LOGICAL_DATE", **SCHEDULED, **fields)
    execution, expected = first_success(agent)
    assert execution["output"].split() == expected


def test_a_request_gets_both_variables(agent, site):
    request = {"method": "POST", "url": site.url + "/day/${MESHCRON_LOGICAL_DATE}", "body": "${MESHCRON_LOGICAL_TIME}"}
    agent.add("job", "", executor="http", executor_config=request, **SCHEDULED)
    _, (time, date) = first_success(agent)
    assert ("POST", f"/day/{date}", None, time) in site.asked
