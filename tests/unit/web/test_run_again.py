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
    assert [run_buttons(page(admin, path)) for path in ("/ui/", f"/ui/runs/{run_id}")] == [labels, labels]


def test_a_failure_without_a_record_offers_only_a_new_run(admin, cluster):
    fail(cluster, "a")
    cluster.rows.clear()
    assert run_buttons(page(admin, "/ui/")) == ["Run now"]


def test_before_protocol_8_the_button_repeats_variables_and_machines_and_says_that_the_time_is_now(admin, cluster):
    cluster.protocol = 7
    path = "/ui/runs/" + fail(cluster, "a", run_id="7-n9", trigger="manual", env={"DRY_RUN": "1"})
    assert run_buttons(page(admin, "/ui/")) == ["Run again as of now", "Run now"]
    question = admin.send(path, do="run")
    assert "MESHCRON_SCHEDULED_AT is now" in words(question.body.decode())
    admin.send(path, **submitted(question))
    assert started(cluster) == [({"DRY_RUN": "1"}, ("agent1",))]


def test_confirming_a_warning_does_not_confirm_a_backfill(admin, cluster):
    """The job runs for a later time while the first question is open. Both questions keep the choice of machines."""
    path = "/ui/runs/" + fail(cluster, "a", scheduled_wall_us=EARLIER_US)
    cluster.views["a"] = replace(cluster.views["a"], revision=cluster.index + 1)
    first = admin.send(path, do="retry")
    assert "The job has changed since that run" in words(first.body.decode())
    cluster.add_execution("a", scheduled_wall_us=NOW_US - DAY_US)
    second = admin.send(path, **submitted(first))
    assert ([b"Start backfill" in one.body for one in (first, second)], started(cluster)) == ([False, True], [])
    admin.send(path, **submitted(second))
    assert started(cluster) == [(time_variable(EARLIER_US), ("agent1",))]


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
