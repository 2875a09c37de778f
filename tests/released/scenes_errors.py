"""Scenarios about internal errors, waiting runs, receivers and rollbacks."""

from __future__ import annotations

from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import SendResult
from meshcron.domain.suspensions import Suspect, definition_fingerprint
from meshcron.formats import entries
from tests.faults.injection import CAUSE, MARKED, failing
from tests.simulation.combinations import whole_log
from tests.simulation.rollback_scenes import EVERY_MINUTE, Home
from tests.simulation.scenes import led, put, recover, run_now
from tests.simulation.standalone_scenes import retry_after_shutdown
from tests.unit.core.desk import Desk
from tests.unit.core.leader.error_lab import EVERY_10_S, NEVER, WAITING, edit, run_until, started
from tests.unit.core.samples import receiver


def _log_of(lab):
    return [entries.decode(row.body) for row in lab.disk.load().log]


def suspended_job():
    """A child is suspended, and resumes by itself. It is then suspended again, and edited."""
    lab = started()
    lab.put("parent", EVERY_10_S)
    lab.put(MARKED, NEVER, parent_jobs=("parent",))
    with failing(WAITING):
        run_until(lab, 25)
    run_until(lab, 105)
    with failing(WAITING):
        run_until(lab, 115)
    edit(lab, command="repaired")
    run_until(lab, 125)
    return _log_of(lab)


def crashed_jobs():
    """The leader disables a job that has crashed it, and its machine stops a standalone job."""
    lab = started()
    ordinary = lab.put("ordinary", EVERY_10_S).view
    local = lab.put("local", EVERY_10_S, standalone=True, tags={"role": "web"}).view
    lab.suspects = tuple(
        Suspect(
            name=view.job.name,
            uid=view.uid,
            revision=view.revision,
            fingerprint=definition_fingerprint(view.job),
            cause=CAUSE,
            is_local=view is local,
        )
        for view in (ordinary, local)
    )
    lab.crash()
    run_until(lab, 15)
    return _log_of(lab)


def queued_manual_run():
    """A manual run of a job with conditions is queued for longer than its start deadline."""
    desk = Desk()
    desk.put("job", NEVER, concurrency="queue", start_deadline_us=25 * SECOND_US, wake=True)
    desk.run()
    desk.advance(1)
    desk.run()
    desk.advance(40)
    desk.finish()
    desk.advance(2)
    return _log_of(desk)


def standalone_retry():
    """The retry of a standalone job starts after a boot, beside the job's run on another machine."""
    return whole_log(led(retry_after_shutdown().world))


def replaced_receiver():
    """A receiver rejects a message permanently, and then gets another URL."""
    lab = started()
    lab.receives = lambda _: SendResult("404 Not Found", is_final=True)
    lab.put("job", NEVER)
    lab.run("job")
    lab.end_all(1)
    receiver(lab, to="http://127.0.0.1/", has_new_connection=True)
    return _log_of(lab)


def rolled_back_voter():
    """A worker and then a replica reveal a rollback of the only voter. Later, the cluster is recovered."""
    home = Home(1)
    replica = home.add()
    home.add(can_vote=False)
    put(home.world, "tick", EVERY_MINUTE)
    home.take_snapshot()
    home.world.run_for(70)
    home.world.cuts.add((replica, home.voter))
    home.roll_back()
    home.world.run_for(3)
    home.world.cuts.clear()
    home.world.run_for(20)
    run_now(home.world, "tick")
    recover(home.voter)
    return whole_log(led(home.world))
