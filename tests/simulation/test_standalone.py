"""Standalone jobs on every kind of member, without a leader, and with a backlog that overflows."""

from __future__ import annotations

import pytest

from meshcron.core.standalone.backlog import BYTES_MAX, REPORT, REPORTS_MAX
from meshcron.core.standalone.definitions import KEPT_MAX
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.reasons import MERGED
from tests.simulation.cluster import NetworkFaults
from tests.simulation.host import Host
from tests.simulation.scenes import at_end, changed, led
from tests.simulation.standalone_scenes import Site, every, is_gapless

LEDGERS = pytest.mark.parametrize("on_etcd", [False, True], ids=["embedded", "etcd"])


@LEDGERS
def test_a_standalone_job_misses_no_tick_while_the_only_voter_is_off(on_etcd: bool) -> None:
    site = Site(voters=2, workers=0, on_etcd=on_etcd)
    voter = led(site.world)
    (other,) = (host for host in site.world.hosts if host is not voter)
    uid = site.add(tags={"at": str(other.number)})
    site.run(2)
    site.power_cycle(30, voter)
    site.run(5)
    site.finish(uid)
    assert is_gapless(site.ticks(uid))
    assert len(site.starts) >= 37
    assert max(one.at - one.tick for one in site.starts) < 0.1
    site.check_complete(uid)


@LEDGERS
def test_every_kind_of_member_runs_a_standalone_job_while_isolated(on_etcd: bool) -> None:
    site = Site(voters=3, on_etcd=on_etcd)
    site.world.add().start()
    site.run(3)
    uid = site.add(tags=None)
    site.fails = lambda host: (host.number + int(site.now)) % 5 == 0
    site.run(2)
    site.world.split(*([host] for host in site.world.hosts))
    site.run(12)
    site.heal()
    site.finish(uid)
    assert [len(site.ticks(uid, host)) >= 19 for host in site.world.hosts] == [True] * 5
    assert max(one.at - one.tick for one in site.starts) < 0.1
    site.check_complete(uid)
    at_end(site.world)


@LEDGERS
@pytest.mark.parametrize("at", [0, 3], ids=["voter", "worker"])
def test_a_standalone_job_runs_after_a_reboot_without_the_cluster(at: int, on_etcd: bool) -> None:
    """The machine waits for the leader for a few seconds. A tick that is due meanwhile still runs."""
    site = Site(voters=3, on_etcd=on_etcd)
    host = site.world.hosts[at]
    uid = site.add(schedule=every(10), tags={"at": str(at)})
    tick = site.run_to(1, of=10)
    for other in site.world.hosts:
        if other is not host:
            other.crash()
    site.power_cycle(7, host)
    site.run(25)
    assert site.ticks(uid) == [tick, tick + 10, tick + 20, tick + 30]
    at_end(site.world)
    site.finish(uid)
    site.check_complete(uid, 10)


def test_each_run_is_counted_once_despite_a_bad_network_and_leader_changes() -> None:
    site = Site(voters=3)
    uid = site.add(tags=None)
    site.world.weather = NetworkFaults(loss=0.15, duplicate=0.2, straggle=0.02, straggle_us=3_000_000)
    for _ in range(3):
        site.run(4)
        leader = led(site.world, 20)
        site.world.split([leader])
        site.run(3)
        site.world.cuts.clear()
    site.heal()
    site.finish(uid)
    assert all(is_gapless(site.ticks(uid, host)) for host in site.world.hosts)
    site.check_complete(uid)


# The backlog


def stored_reports(host: Host) -> list[str]:
    return [row.value for row in host.disk.load().standalone if row.key.startswith(REPORT)]


def run_and_check_backlog(site: Site, seconds: int, *, reports_max: int, bytes_max: int) -> None:
    """Let time pass, and assert that the backlog stays within its limits, in memory and on disk."""
    for _ in range(seconds // 5):
        site.run(5)
        backlog, stored = site.worker.agent.standalone.backlog, stored_reports(site.worker)
        assert backlog.count == sum(map(len, backlog.reports.values())) == len(stored) <= reports_max
        assert backlog.bytes == sum(map(len, stored)) <= bytes_max
        assert max(map(len, backlog.reports.values())) <= KEPT_MAX
        assert len(backlog.execution_ids) <= reports_max
        assert not site.worker.disk.tables["seen"]


@pytest.mark.named
def test_an_isolated_holder_keeps_a_limited_number_of_unsent_reports() -> None:
    """A holder cannot reach the leader, so the reports of its standalone runs pile up. Their number is limited for each
    job and for the whole machine, also after a restart."""
    site = Site()
    site.worker.slots = 64
    site.power_cycle(0)
    site.run(2)
    site.fails = lambda _host: len(site.starts) % 11 == 0
    begin = site.run_to(0.5, of=2) + 130
    uids = [site.add("first"), *(site.add(f"job{at}", starts_at_wall_us=begin * 10**6) for at in range(59))]
    site.run_to(0.5)
    site.cut_off()
    backlog = site.worker.agent.standalone.backlog
    run_and_check_backlog(site, 115, reports_max=KEPT_MAX, bytes_max=BYTES_MAX)
    assert backlog.count == KEPT_MAX
    run_and_check_backlog(site, 100, reports_max=REPORTS_MAX, bytes_max=BYTES_MAX)
    assert backlog.count == REPORTS_MAX
    site.power_cycle(0)
    assert site.worker.agent.standalone.backlog.reports == backlog.reports
    site.run(10)
    run_and_check_backlog(site, 5, reports_max=REPORTS_MAX, bytes_max=BYTES_MAX)
    site.heal(3)
    site.finish(*uids)
    assert stored_reports(site.worker) == []
    for uid in uids:
        assert sum(one.reason.startswith(MERGED) for one in site.records(uid)) == 1
        site.check_complete(uid)


@pytest.mark.parametrize("letter", ["x", "\x01"], ids=["text", "escaped"])
def test_the_unsent_reports_of_a_holder_are_limited_in_bytes(letter: str) -> None:
    """A holder is cut off while its standalone jobs write large outputs. Older reports are merged to stay within the
    limit, and the newest keep their output."""
    site = Site()
    site.world.process_output = letter * OUTPUT_TAIL_BYTES
    uids = [site.add(f"job{at}") for at in range(5)]
    site.run_to(0.5)
    site.cut_off()
    with changed("meshcron.core.standalone.backlog.BYTES_MAX", 400_000):
        run_and_check_backlog(site, 25, reports_max=100, bytes_max=400_000)
        assert site.worker.agent.standalone.backlog.bytes > 370_000
        site.heal()
    site.finish(*uids)
    for uid in uids:
        records = site.records(uid)
        assert sum(one.reason.startswith(MERGED) for one in records) == 1
        assert records[-1].output_tail == site.world.process_output
        site.check_complete(uid)
