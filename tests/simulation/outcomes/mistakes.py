"""Plausible mistakes in the scheduler's decisions. Each doubles, drops or misreports a run, and changes one line."""

from __future__ import annotations

from typing import NamedTuple


class Mistake(NamedTuple):
    path: str
    """Below meshcron/core."""
    old: str
    new: str


MISTAKES = {
    "a count selects one more machine": Mistake("leader/placement/selector.py", "[most:]", "[most + 1 :]"),
    "a retry moves to a machine that has run": Mistake(
        "leader/placement/intents.py", "{node_id, *self._state.machines_of(run_id)}", "{node_id}"
    ),
    "a retry runs on all machines": Mistake(
        "leader/placement/intents.py", "attempt > 1 and not state.job.container", "False"
    ),
    "a sleeping machine is skipped instead of woken": Mistake(
        "leader/placement/intents.py", "if state.job.wake:  # an offline machine gets", "if False:  #"
    ),
    "a skip behind a repeat is silent": Mistake(
        "leader/placement/overlap.py", "DELAYED_BY_PAST if is_missed else reason", "reason"
    ),
    "a dry run counts as the real one": Mistake(
        "leader/proposals.py", "self._state.has_new_rules and has_other_variables(state.job, command.env)", "False"
    ),
    "forbid skips behind a silent machine": Mistake("leader/placement/overlap.py", '"forbid" and is_known', '"forbid"'),
    "the pause of one machine skips all": Mistake("leader/scheduling/scheduler.py", "not all(held)", "not any(held)"),
    "a run is skipped instead of queued": Mistake(
        "leader/scheduling/scheduler.py", 'if verdict.what == "skip":', 'if verdict.what != "replace":'
    ),
    "no run waits for an offline machine": Mistake(
        "leader/waiting/decisions.py", "if run.awaits_agent and not _may_wait(job, run):", "if run.awaits_agent:"
    ),
    "a failed check always means not needed": Mistake(
        "leader/waiting/decisions.py", 'job.otherwise == "skip" and run.is_unneeded', "run.is_unneeded"
    ),
    "a waiting run forgets its machines": Mistake(
        "leader/waiting/decisions.py", "is_named = is_named_run(run.run_id)", "is_named = False"
    ),
    "a monitor has no grace period": Mistake(
        "leader/scheduling/monitors.py", "elif tick <= overdue_us:", "elif tick <= wall_us:"
    ),
    "an edit moves the cursor back": Mistake("leader/proposals.py", "max(wall_us, old.cursor_wall_us)", "wall_us"),
    "the last retry is dropped": Mistake("catalog/outcomes.py", "failures <= job.retries", "failures < job.retries"),
    "every lost run is repeated": Mistake("catalog/outcomes.py", ' and job.on_lost == "rerun"', ""),
    "a late success leaves its rerun": Mistake(
        "catalog/outcomes.py", "rerun is not None and (final.status is Status.SUCCESS or", "rerun is not None and ("
    ),
    "an ephemeral job is deleted before a machine catches up": Mistake(
        "catalog/outcomes.py", "is_pending or job_state.open_ids or", "job_state.open_ids or"
    ),
    "the last machine decides for a child": Mistake(
        "catalog/children.py",
        "    if run.is_failure:\n",
        "    if run.last and run.last.status is not Status.SUCCESS:\n",
    ),
    "a late success starts no child": Mistake(
        "catalog/children.py", "_outcome(progress) != progress.reported", "not progress.reported"
    ),
    "a disabled child is triggered": Mistake(
        "catalog/children.py", "is not None\n        if child.job.disabled:", "is not None\n        if False:"
    ),
    "a child does not wait for a server": Mistake("catalog/children.py", " or not is_held)", " or True)"),
    "one parent completes a round": Mistake(
        "leader/scheduling/pairing.py", " and chosen.keys() == self.roots.keys()", ""
    ),
    "catch_up all keeps one run": Mistake(
        "catalog/waiting/store.py", 'if job.catch_up == "all" else', 'if job.catch_up == "skip" else'
    ),
    "keep_going is ignored": Mistake("catalog/waiting/rollouts.py", " or job.keep_going", ""),
    "a failed check passes": Mistake(
        "catalog/waiting/checks.py", 'item.kind == "ended" and item.success', 'item.kind == "ended"'
    ),
    "a success hides the failure of another machine": Mistake(
        "catalog/health/outcomes.py", "if is_elsewhere and (is_open or problem.run_id == final.run_id):", "if False:"
    ),
    "a late report starts no child": Mistake(
        "catalog/standalone/reports.py", "if is_old and report.number >= some.newest_result:", "if False:"
    ),
    "a failed command succeeds": Mistake(
        "runner/runner.py", "success=not failure and not seen.ending_as", "success=not seen.ending_as"
    ),
    "a cancelled run starts": Mistake(
        "runner/runner.py", 'if seen is None or seen.state == "accepted":', "if seen is None:"
    ),
    "a standalone job refuses the leader's runs": Mistake(
        "runner/runner.py", "            and self.local.excludes(order.uid)\n", ""
    ),
    "a restart forgets the running processes": Mistake(
        "runner/runner.py",
        '            if seen.state in ("starting", "running"):\n                spec =',
        '            if seen.state == "starting":\n                spec =',
    ),
    "a timeout counts as a kill": Mistake(
        "runner/runner.py", 'self._terminate(seen, "timeout", turn)', 'self._terminate(seen, "killed", turn)'
    ),
}
