"""Which buttons repeat a run, what they ask first, and how pages show a backfill."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.model import Status
from meshcron.domain.run_variables import time_variable
from meshcron.web.widgets.text import Times
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import fail, page, text, words
from tests.unit.web.test_groups import submit

EARLIER_US = NOW_US - 2 * DAY_US
AS_OF = f"as of {Times(NOW_US).stamp(EARLIER_US)}"


def run_buttons(html):
    return [text(one) for one in re.findall(r'(?s)value="run"[^>]*>(.*?)</button>', html)]


def submitted(response):
    """The fields that the main button of a question sends."""
    return dict(re.findall(r'name="(confirmed|do)" value="([^"]*)"', response.body.decode())[:2])


def started(cluster):
    return [(one.env, one.on) for one, _ in cluster.commands]


@pytest.mark.parametrize(
    ("record", "labels"),
    [
        ({"scheduled_wall_us": EARLIER_US}, [f"Run again {AS_OF}", "Run now"]),
        ({"trigger": "manual", "env": time_variable(EARLIER_US)}, [f"Run again {AS_OF}", "Run now"]),
        ({"count": 3}, ["Run now"]),
    ],
    ids=["scheduled", "repeated", "several times"],
)
def test_the_button_names_the_time_that_it_repeats(admin, cluster, record, labels):
    run_id = fail(cluster, "a", **record)
    assert [run_buttons(page(admin, path)) for path in ("/ui/", f"/ui/runs/{run_id}")] == [labels[:1], labels]


def test_the_button_repeats_the_variables_and_the_machines(admin, cluster):
    path = "/ui/runs/" + fail(cluster, "a", run_id="7-n9", trigger="manual", env={"DRY_RUN": "1"})
    assert admin.send(path, do="run").status == 303
    [(env, on)] = started(cluster)
    assert (env["DRY_RUN"], on) == ("1", ("agent1",))


def test_a_failure_without_a_record_offers_only_a_new_run(admin, cluster):
    fail(cluster, "a")
    cluster.rows.clear()
    assert run_buttons(page(admin, "/ui/")) == ["Run now"]


def test_confirming_a_warning_does_not_confirm_a_backfill(admin, cluster):
    """The job runs for a later time while the first question is open. Both questions keep the choice of machines."""
    path = "/ui/runs/" + fail(cluster, "a", scheduled_wall_us=EARLIER_US)
    cluster.views["a"] = replace(cluster.views["a"], revision=cluster.index + 1)
    first = admin.send(path, do="retry")
    assert "The job may have changed since that run" in words(first.body.decode())
    cluster.add_execution("a", scheduled_wall_us=NOW_US - DAY_US)
    second = admin.send(path, **submitted(first))
    assert ([b"Start backfill" in one.body for one in (first, second)], started(cluster)) == ([False, True], [])
    admin.send(path, **submitted(second))
    assert started(cluster) == [(time_variable(EARLIER_US), ("agent1",))]


@pytest.mark.parametrize(
    ("records", "do", "machines"),
    [
        pytest.param([("r", "agent1", "success")], "run", "agent1", id="success"),
        pytest.param([("r", "agent1", "failed")], "run", "", id="failure"),
        pytest.param([("r", "agent1", "failed"), ("r", "agent2", "success")], "run", "agent2", id="partial failure"),
        pytest.param([("r", "agent1", "failed"), ("r", "agent2", "success")], "retry", "", id="failed machines"),
        pytest.param([("r", "agent1", "failed"), ("again", "agent1", "success")], "run", "agent1", id="repeated"),
        pytest.param([("r", "agent1", "failed"), ("again", "agent1", "success")], "retry", "agent1", id="retried"),
        pytest.param([("earlier", "agent1", "success"), ("r", "agent1", "failed")], "run", "", id="another time"),
    ],
)
def test_a_button_asks_before_it_repeats_a_time_on_a_machine_where_that_time_has_succeeded(
    admin, cluster, records, do, machines
):
    times = {"r": {}, "earlier": {"scheduled_wall_us": EARLIER_US}, "again": {"env": time_variable(NOW_US)}}
    cluster.add_job("a")
    for run_id, agent, status in records:
        record = {"run_id": run_id, "agent": agent, "node_id": f"node-{agent[-1]}", "scheduled_wall_us": NOW_US}
        cluster.add_execution("a", Status(status), **record | times[run_id])
    response = admin.send("/ui/runs/r", do=do)
    if machines:
        question = words(response.body.decode())
        assert f"The job has already succeeded for this time on {machines}." in question
        assert ("overwrites" in question, "backfill" in question, started(cluster)) == (True, False, [])
        response = admin.send("/ui/runs/r", **submitted(response))
    assert (response.status, len(started(cluster))) == (303, 1)


def test_confirming_a_warning_does_not_confirm_the_repeat_of_a_success(admin, cluster):
    """A colleague repeats the failed run while the first question is open."""
    path = "/ui/runs/" + fail(cluster, "a", scheduled_wall_us=NOW_US)
    cluster.views["a"] = replace(cluster.views["a"], revision=cluster.index + 1)
    first = admin.send(path, do="run")
    cluster.add_execution("a", trigger="manual", env=time_variable(NOW_US))
    second = admin.send(path, **submitted(first))
    assert ([b"already succeeded" in one.body for one in (first, second)], started(cluster)) == ([False, True], [])


@pytest.mark.parametrize("run", ["m1", "m0"], ids=["in the failed run", "in an earlier run for that time"])
def test_run_all_again_says_which_job_also_runs_where_it_has_succeeded(admin, cluster, run):
    for name in "abc":
        fail(cluster, name, run_id=f"{cluster.add_job(name).uid}-m1", scheduled_wall_us=NOW_US)
    other_machine = {"agent": "agent2", "node_id": "node-2", "scheduled_wall_us": NOW_US}
    cluster.add_execution("b", run_id=f"{cluster.views['b'].uid}-{run}", **other_machine)
    items = re.findall(r"(?s)<li>\s*<b>(.*?)</li>", submit(admin, page(admin, "/ui/"), do="run_all"))
    assert [one[0] for one in items if "also runs again where it has succeeded: agent2" in one] == ["b"]
    assert sum("succeeded" in one for one in items) == 1


def test_a_failed_backfill_is_listed_but_is_neither_counted_nor_recovered_from(admin, cluster):
    fail(cluster, "a", scheduled_wall_us=EARLIER_US)
    cluster.add_execution("a")
    env = time_variable(EARLIER_US) | {"REGION": "eu"}
    cluster.add_execution("a", Status.FAILED, run_id="1-m2-backfill", trigger="manual", env=env)
    for _ in range(3):
        cluster.add_execution("a")
    assert "Recovered" not in page(admin, "/ui/")
    job = words(page(admin, "/ui/jobs/a"))
    assert (job.count(f"failed backfill {AS_OF}"), "4 of the last 5 runs succeeded" in job) == (1, True)
    assert "<dt>Variables</dt><dd><code>REGION</code>" in page(admin, "/ui/runs/1-m2-backfill")


@pytest.mark.parametrize("path", ["/ui/jobs", "/ui/machines/agent1"])
def test_a_backfill_is_not_the_last_run_in_a_list_of_jobs(admin, cluster, path):
    def rows():
        return re.search(r"(?s)<tbody.*?</tbody>", page(admin, path))[0]

    fail(cluster, "a")
    cluster.wall_us += HOUR_US
    before = rows()
    cluster.add_execution("a", run_id="1-m2-backfill", env=time_variable(EARLIER_US))
    assert rows() == before
