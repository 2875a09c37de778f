"""A machine outside the cluster reports to a monitor with unmodified clients of Healthchecks, as in the manual."""

import shutil
import time
from pathlib import Path

import healthchecks_decorator
import pytest

from meshcron.core.leader.notifier import RECOVERY_HOLD_US
from meshcron.domain.constants import SECOND_US
from tests.integration.agent.real_agent import wait_for
from tests.systemd.clusters import cluster_of_three

pytestmark = [pytest.mark.systemd, pytest.mark.named]

CURL = "curl -fsS -m 10 --retry 5 --retry-connrefused -o /dev/null"

PERIOD_S, GRACE_S = 40, 5

WRAPPED = """
from healthchecks_decorator import healthcheck

@healthcheck(url="{url}", send_start=True, send_diagnostics=True)
def backup():
    return {{"files": 3}}

backup()
"""


def with_wrapper(layer):
    package = Path(healthchecks_decorator.__file__).parent
    shutil.copytree(package, layer / "usr/lib/python3/dist-packages" / package.name)
    return layer


def test_monitor_records_pings_and_alerts_once_for_a_missed_ping_despite_a_failover(machines, tmp_path):
    three = cluster_of_three(machines)
    router = machines.add(with_wrapper(tmp_path / "wrapper"))

    def leader(asked):
        return next(one for one in three if one.name == asked.json("meshcron status --json")["mesh"]["leader"])

    def alerts():
        notices = (notice for message in machines.webhook.received() for notice in message["notices"])
        return [notice["occasion"] for notice in notices if notice.get("job") == "router-backup"]

    host = next(one for one in three if one is not leader(three[0]))
    added = host.attempt("meshcron monitor add router-backup '0 3 * * *' --grace 30m")
    assert "meshcron config set ping_http 0.0.0.0:8081" in added.stderr
    host.run("meshcron config set ping_http 0.0.0.0:8081 && systemctl restart meshcron")
    base = f"http://{host.address}:8081"
    wait_for(lambda: host.attempt("meshcron monitor url router-backup").stdout.startswith(base), "the listener", 60)
    url = host.run("meshcron monitor url router-backup").strip()

    router.run(f'{CURL} {url}/start; output=$(ls /nothing 2>&1); {CURL} --data-raw "$output" {url}/$?')
    router.run("python3 -", stdin=WRAPPED.format(url=url))
    runs = host.json("meshcron history router-backup --json")
    assert [(one["status"], one["exit_code"]) for one in runs] == [("success", None), ("failed", 2)]
    outputs = [host.run(f"meshcron output router-backup {one['id']}") for one in runs]
    assert (outputs[0], "/nothing" in outputs[1]) == ("files=3", True)

    wrong = url[:-1] + ("0" if url[-1] != "0" else "1")
    seen = {router.run(f"curl -si {one} | grep -v ^Date:") for one in (wrong, f"{base}/v1/jobs", f"{base}/ui")}
    [response] = seen
    assert (response.split()[1], host.name in response, "router" in response) == ("404", False, False)

    wait_for(lambda: alerts() == ["failure", "recovery"], "the alerts of the failed run", 90)
    host.run(f"meshcron set router-backup --schedule '@every {PERIOD_S}s' --grace {GRACE_S}s")
    router.run(f"{CURL} {url}")
    victim = leader(host)
    assert victim is not host
    time.sleep(PERIOD_S + 1)
    victim.power_off()
    wait_for(lambda: len(alerts()) > 2, "the alert", 60)
    victim.boot()
    router.run(f"{CURL} {url}")
    host.run("meshcron set router-backup --schedule '@every 24h'")  # no ping may be due while the recovery is held
    wait_for(lambda: len(alerts()) > 3, "the recovery", 30 + RECOVERY_HOLD_US / SECOND_US)
    assert alerts() == ["failure", "recovery", "missed", "recovery"]
    assert [one["status"] for one in host.json("meshcron history router-backup --json")].count("lost") == 1
    assert not any(url.rpartition("/")[2] in one.journal() for one in three)
