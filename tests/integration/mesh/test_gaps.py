"""`run --day --only-failed` on three agents whose clocks the test moves."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests import shared_clock
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.mesh.commands import cli
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster

JOBS = ("export", "load", "report")
ZONE = "America/New_York"


def start(cluster, clock, follower):
    for agent in cluster.agents:
        agent.module = shared_clock.MODULE
        agent.flags += ("--priority", "1" if agent is follower else "2")
        agent.spawn(**{shared_clock.VARIABLE: str(clock.file)})
    for agent in cluster.agents:
        agent.wait()
    cluster.heal(3, FORM_SECONDS)
    wait_for(lambda: cluster.leader is not follower, "a leader with a higher priority", FORM_SECONDS)


@pytest.mark.slow
def test_one_command_completes_a_diamond_after_an_overrun_a_failed_day_and_a_kill_of_the_leader(tmp_path):
    """The first day's `left` runs until the third day has ended and the leader is killed. The second day fails."""
    clock, cluster = shared_clock.SharedClock(tmp_path / "clock"), RealCluster(tmp_path, ["one", "two", "three"])
    noon = datetime.now(ZoneInfo(ZONE)).replace(hour=12, minute=0, second=0, microsecond=0)
    times = [noon + timedelta(days=day) for day in (1, 2, 3)]
    days, follower, fixed = [f"{one:%F}" for one in times], cluster["three"], tmp_path / "fixed"
    day, common = "$MESHCRON_LOGICAL_DATE", {"tags": {"meshcron.host": follower.name}, "concurrency": "allow"}
    log = f"echo {day} >>{tmp_path}/$MESHCRON_JOB"

    def wait_until(job, *statuses):
        wait_for(lambda: sorted(one["status"] for one in follower.executions(job)) == [*statuses], job, FORM_SECONDS)

    try:
        start(cluster, clock, follower)
        daily = {"schedule": "0 12 * * *", "timezone": ZONE, "starts_at": times[0].isoformat()}
        follower.add("export", f"test {day} != {days[1]} -o -e {fixed} && {log}", **daily, **common)
        overrun = f"if test {day} = {days[0]}; then {until_there(fixed)}; fi"
        follower.add("left", f"{overrun}; {log}", parent_jobs=["export"], **common)
        follower.add("right", log, parent_jobs=["export"], **common)
        has_both = f"grep {day} {tmp_path}/left && grep {day} {tmp_path}/right"
        follower.add("report", f"{has_both} && {log}", parent_jobs=["left", "right"], **common)
        wait_for(lambda: all(one.mesh["protocol"] == PROTOCOL for one in cluster.agents), "the newest protocol")

        clock.jump_to(times[0].timestamp())
        wait_until("left", "running")
        wait_until("right", "success")
        clock.jump_to(times[1].timestamp())
        wait_until("export", "failed", "success")
        clock.jump_to(times[2].timestamp())
        wait_until("left", "running", "skipped", "success")
        assert cluster.leader is not follower
        cluster.leader.kill()
        fixed.touch()
        wait_for(lambda: follower.call("GET", "/v1/jobs/report")["success_count"] == 2, "two reports", FORM_SECONDS)

        filled = cli(follower, f"run export --day {days[0]}..{days[2]} --only-failed --yes")
        assert filled.exit_code == 0, filled.output
        files = [tmp_path / job for job in ("export", "left", "right", "report")]
        assert [sorted(one.read_text().split()) for one in files] == [days] * 4
    finally:
        cluster.close()


@pytest.mark.slow
def test_one_command_fills_three_gaps_across_a_live_run_and_a_kill_of_the_leader(tmp_path: Path) -> None:
    """An hourly chain with `forbid` runs from 18:00 in New York, which is across midnight in UTC. Its first job fails
    at 19:00, 21:00 and 22:00. The run of midnight becomes due during the first gap's `export`, and the leader is killed
    during the second gap's `load`."""
    clock, cluster = shared_clock.SharedClock(tmp_path / "clock"), RealCluster(tmp_path, ["one", "two", "three"])
    first = datetime.now(ZoneInfo(ZONE)).replace(hour=18, minute=0, second=0, microsecond=0) + timedelta(days=1)
    times = [first + timedelta(hours=hour) for hour in range(7)]
    hours, follower = [one.isoformat() for one in times], cluster["three"]
    gaps, step = [hours[1], hours[3], hours[4]], f"{tmp_path}/$MESHCRON_JOB-$MESHCRON_LOGICAL_TIME"
    command = (
        f"test ! -e {step}.fail || exit 1; "
        f"if test -e {step}.hold; then touch {step}.held; {until_there(Path(f'{step}.go'))}; fi; "
        f"echo $MESHCRON_LOGICAL_TIME >>{tmp_path}/$MESHCRON_JOB.log"
    )

    def processed(job: str) -> list[str]:
        log = tmp_path / f"{job}.log"
        return sorted(log.read_text().split()) if log.exists() else []

    def statuses(job: str, hour: str) -> list[str]:
        return [one["status"] for one in follower.executions(job) if one.get("logical_time") == hour]

    with ThreadPoolExecutor(1) as pool:
        try:
            start(cluster, clock, follower)
            common = {"tags": {"meshcron.host": follower.name}, "concurrency": "forbid"}
            cluster.leader.add("export", command, "0 * * * *", timezone=ZONE, starts_at=hours[0], **common)
            cluster.leader.add("load", command, parent_jobs=["export"], **common)
            cluster.leader.add("report", command, parent_jobs=["load"], **common)
            wait_for(lambda: all(one.mesh["protocol"] == PROTOCOL for one in cluster.agents), "the newest protocol")

            for hour in gaps:
                (tmp_path / f"export-{hour}.fail").touch()
            for time, hour in zip(times[:-1], hours, strict=False):
                clock.jump_to(time.timestamp())
                result = ["skipped" if hour in gaps else "success"]
                wait_for(lambda hour=hour, result=result: statuses("report", hour) == result, hour, FORM_SECONDS)
            for hour in gaps:
                (tmp_path / f"export-{hour}.fail").unlink()
            for held in (f"export-{gaps[0]}", f"load-{gaps[1]}"):
                (tmp_path / f"{held}.hold").touch()

            line = f"run export --day {first:%F} --only-failed --yes --utc"
            period = pool.submit(cli, follower, line)
            wait_for(lambda: statuses("export", gaps[0]) == ["failed", "running"] or period.done(), "the first gap")
            clock.jump_to(times[-1].timestamp())
            wait_for(lambda: follower.call("GET", "/v1/jobs/export").get("wait_reason"), "the live run", FORM_SECONDS)
            (tmp_path / f"export-{gaps[0]}.go").touch()
            wait_for(lambda: (tmp_path / f"load-{gaps[1]}.held").exists() or period.done(), "load", FORM_SECONDS)
            assert cluster.leader is not follower
            cluster.leader.kill()
            (tmp_path / f"load-{gaps[1]}.go").touch()
            filled = period.result(FORM_SECONDS)

            assert filled.exit_code == 0, filled.output
            wait_for(lambda: statuses("report", hours[-1]) == ["success"], "the live chain", FORM_SECONDS)
            again = cli(follower, line)
            assert (again.exit_code, "(0 of 6)" in again.stdout) == (0, True), again.output
            assert [processed(job) for job in JOBS] == [hours] * len(JOBS)
        finally:
            cluster.close()
