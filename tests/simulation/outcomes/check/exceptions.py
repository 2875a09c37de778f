"""Every exception that the check allows, each with the sentence of the manual that tells the user to expect it.

Never add one only because the product behaves that way. The rules say when each applies.
"""

from __future__ import annotations

from typing import NamedTuple


class Citation(NamedTuple):
    page: str
    sentence: str


EXCEPTIONS = {
    # A run does not start, or does not finish, and nobody is notified.
    "disabled": Citation("jobs.md", "`meshcron disable JOB` stops the schedule until `meshcron enable JOB`."),
    "disabled while waiting": Citation(
        "jobs.md", "Disabling a job also cancels its waiting runs and retries, without an alert."
    ),
    "paused": Citation("maintenance.md", "Runs that are due during a pause are skipped, and not caught up."),
    "blackout": Citation(
        "reference/schedules.md",
        "A tick in a blackout or on a day of a calendar is recorded as skipped, with the reason, and is not caught up. "
        "A run after a parent is skipped too.",
    ),
    "not caught up": Citation(
        "maintenance.md", "`--catch-up latest` starts the last missed run, `all` up to 100 of them, and `skip` none."
    ),
    "late run replaced": Citation("reference/job-rules.md", "With `latest`, a new run replaces the waiting one."),
    "killed while asleep": Citation(
        "reference/offline-machines.md", "**It becomes `lost`** after a `kill`, when the machine reports a new boot"
    ),
    "paused child": Citation(
        "reference/job-rules.md",
        "**`catch_up` limits how many scheduled and child runs wait**, also while a child is paused. With `latest`, "
        "a new run replaces the waiting one.",
    ),
    "forbid": Citation("job-conditions.md", "| `forbid` | is skipped |"),
    "queue is full": Citation("job-conditions.md", "Only one run waits; further runs are skipped"),
    "replaced": Citation("job-conditions.md", "kills the previous run once nothing else is in its way, and starts"),
    "one run waits for a lock": Citation(
        "reference/job-rules.md",
        "While another job holds the lock, up to 100 runs wait with `concurrency: allow`, and one with any other "
        "value.",
    ),
    "one-shot job moved": Citation(
        "reference/job-rules.md",
        "**A new `@at` time replaces the old one.** The scheduled attempts that have not started are cancelled, "
        "including retries, and the response says so.",
    ),
    "one-shot job starts late": Citation(
        "reference/job-rules.md",
        "**If no leader can start it on time, it starts later**, until its `start_deadline`, even with "
        "`catch_up: skip`. For a standalone job, that applies if its machine was off.",
    ),
    "one-shot job enabled too late": Citation(
        "reference/schedules.md", "A job that is enabled after its time does not run, and `enable` warns"
    ),
    "one-shot job run manually": Citation(
        "reference/job-rules.md", "So is an overlap, unless the other run is a manual run of the job."
    ),
    "ephemeral job deleted": Citation("reference/job-fields.md", "Delete the job after its first successful run."),
    "ephemeral job stored again": Citation(
        "reference/job-rules.md",
        "If you store the same name and time after a success has deleted the job, it has no next run, and you get a "
        "warning.",
    ),
    "paused after dispatch": Citation(
        "reference/how-it-works.md",
        "Disabling or pausing the job skips it, even if you undo that before the run is due.",
    ),
    "machine paused while waiting": Citation(
        "maintenance.md",
        "If only some of its machines are paused, a child or queued run starts on the others, and skips those.",
    ),
    "deleted": Citation("jobs.md", "`meshcron rm JOB` deletes the job and its history."),
    "killed": Citation(
        "job-conditions.md", "`meshcron history --wide` shows a run that waits, and `meshcron kill JOB ID` cancels it."
    ),
    "tags changed": Citation("reference/configuration.md", "Jobs select machines by their tags."),
    "not needed": Citation(
        "job-conditions.md", "An exit code from 1 to 125 then skips the machine as `not needed`, without an alert"
    ),
    "one manual run waits": Citation(
        "reference/job-rules.md", "Only one manual run waits, unless `concurrency` is `allow`."
    ),
    "rollout stopped": Citation("rollouts.md", "The first failure skips the rest, unless the job has `--keep-going`."),
    "late result of a lost run": Citation(
        "reference/how-it-works.md",
        "`lost` means that the result is unknown, so it is the only result that can change.",
    ),
    "ping after an outage": Citation("monitors.md", "While the cluster has no leader, pings are rejected."),
    "missed run with an age": Citation(
        "notifications.md", "Missed runs are recorded, but cause no alert and need no attention"
    ),
    # A run, a retry or a rerun does not start, and the user is notified.
    "start deadline": Citation(
        "reference/job-fields.md", "Skip a run that cannot start within this time after it was due."
    ),
    "no machine": Citation(
        "notifications.md", "If no machine matches a job's tags, you get one mail and then a daily reminder."
    ),
    "dispatched to a machine that fails": Citation(
        "reference/how-it-works.md",
        "If the machine fails, the run does not move to another one, because it could then start twice. It starts "
        "late if the machine returns in time.",
    ),
    "old failure of a lost run": Citation(
        "reference/job-rules.md", "it is retried, unless the failure is older than its `start_deadline`."
    ),
    "retry or manual run not caught up": Citation("maintenance.md", "but not on retries or manual runs."),
    "stale standalone result": Citation(
        "standalone-jobs.md",
        "Of the results that have waited for over 10 seconds, only the newest causes a retry and starts child jobs.",
    ),
    "manual run of a disabled job": Citation("jobs.md", "A manual run of a disabled job is not retried."),
    "outage ends in a blackout": Citation(
        "reference/schedules.md",
        "A tick that was due during an outage is missed if the cluster returns during a blackout or on such a day.",
    ),
    "only run skipped": Citation(
        "reference/job-rules.md",
        "**If a pause, a blackout or a calendar skips the only run, it is missed**, with an alert.",
    ),
    # A run starts late, or gives way to a newer one.
    "manual run waits for unheard machines": Citation(
        "reference/how-it-works.md",
        "Just after the leader has restarted, a manual run waits up to 3 seconds for those of its machines that the "
        "leader has not heard yet. Its logical time is the end of that wait.",
    ),
    "retry waits for other machines": Citation(
        "reference/job-rules.md",
        "Unless `concurrency` is `allow`, a retry waits until the job runs on no other machine, and a queued run can "
        "start before it.",
    ),
    "queued child": Citation("job-conditions.md", "| `queue` | waits, a scheduled run until its `start_deadline`."),
    "one machine is woken": Citation("reference/offline-machines.md", "A job for one of several machines wakes one"),
    "catching up replaces nothing": Citation(
        "reference/job-rules.md",
        "With `replace`, a run that catches up waits for the previous one instead of killing it",
    ),
    "conditions in a blackout": Citation(
        "reference/job-rules.md",
        "can start during a blackout, because it was allowed when it was due, unless its job has conditions",
    ),
    "conditions at a lock": Citation(
        "reference/job-rules.md", "If the job has conditions, its `catch_up` limits them instead."
    ),
    "rollout's turn": Citation("rollouts.md", "The limit applies to all runs of the job together."),
    "late runs in order": Citation(
        "reference/job-rules.md",
        "The late runs of a machine start in the order of their scheduled times, whether they waited for the machine, "
        "`needs` or `only_if`.",
    ),
    "reboot in the way": Citation(
        "reference/job-rules.md", "**New runs go elsewhere if they can, or wait**, including manual runs and retries."
    ),
    # A job runs again, or beside a run that excludes it.
    "children start again": Citation(
        "reference/job-rules.md", "These children start again when the machine has caught up."
    ),
    "reboot beside a sleeping run": Citation(
        "reference/job-rules.md", "A run that is asleep and a `@reboot` job with `--overdue-after never` do not count"
    ),
    "lost run overlaps": Citation(
        "reference/how-it-works.md",
        "The lost attempt may still be running, so the job can then run on two machines at once, despite `forbid` and "
        "a lock.",
    ),
    # A child combines a manual run with the results of a later round.
    "manual run counts for the next time": Citation(
        "reference/several-parents.md",
        "With `concurrency: forbid`, a manual run that is still running at its job's next time counts for that time, "
        "unless it completes the round before. This does not apply to a job with jitter or `standalone`.",
    ),
    # A run starts although the user has withdrawn it.
    "already dispatched": Citation(
        "reference/how-it-works.md",
        "An edit of the job does not affect it. If you postpone the job, this run still starts.",
    ),
    # A job needs no attention although its latest time has failed.
    "disabled job needs no attention": Citation(
        "reference/api-jobs.md", "It needs no attention, even if it has failed"
    ),
}
