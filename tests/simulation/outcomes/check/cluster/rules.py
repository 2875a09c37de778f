"""Judges a cluster story. It lists the tasks that are due, and gives them to the rules in the other files."""

from __future__ import annotations

from tests.simulation.outcomes.check.cluster.alerts import check_alerts
from tests.simulation.outcomes.check.cluster.children import Children
from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.overdue import check_overdue
from tests.simulation.outcomes.check.cluster.overlaps import check_overlaps
from tests.simulation.outcomes.check.cluster.problems import Problems
from tests.simulation.outcomes.check.cluster.refusals import check_refusals
from tests.simulation.outcomes.check.cluster.reports import JobReport
from tests.simulation.outcomes.check.cluster.starts import Starts
from tests.simulation.outcomes.check.cluster.streaks import check_streaks
from tests.simulation.outcomes.check.cluster.tasks import Task, own_tasks
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.stand_ins import Assumption
from tests.simulation.outcomes.check.timeline import Timeline
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record


def judge_cluster(record: Record, assumption: Assumption) -> Verdict:
    verdict, timeline, fleet = Verdict(), Timeline(record), Fleet(record)
    jobs = [Job(name, record, timeline, fleet) for name in timeline.jobs]
    tasks: list[Task] = []
    for job in jobs:
        parents = [one for one in tasks if one.job.name in job.parents]
        tasks += own_tasks(job, fleet, [one for one in record.processes if one.job == job.name], parents)
        tasks += Children(job, parents, fleet, record, verdict, assumption).tasks() if job.parents else ()
    waits = Waits(tasks, fleet)
    Starts(record, waits, verdict).check()
    check_overlaps(waits, verdict)
    check_refusals(record, fleet, verdict)
    problems = list(Problems(record, waits, verdict).find())
    for job in jobs:
        report = JobReport(job, problems, record, waits, verdict)
        check_alerts(report)
        check_overdue(report)
        check_streaks(report)
    return verdict
