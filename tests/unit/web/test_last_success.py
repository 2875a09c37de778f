"""Notifications and pages name the last success on the machine that failed."""

from __future__ import annotations

import re
from unittest.mock import Mock

import pytest

from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Status
from meshcron.domain.notices import Message, Notice
from meshcron.runtime.notify.text import Formatter
from meshcron.service.last_success import with_last_successes
from tests.unit.api.samples import run
from tests.unit.web.reading import page, words

OK, FAILED = Status.SUCCESS, Status.FAILED


def mail(cluster):
    """Returns the notice about the last execution as it is sent, and the text of its notification."""
    final, view = cluster.rows[-1], cluster.views["backup"]
    stored = Notice(
        event="failure",
        job="backup",
        at_wall_us=final.finished_wall_us,
        run_id=final.run_id,
        execution_id=final.public_id,
        agent=final.agent,
        last_success_wall_us=view.last_success_wall_us,
    )
    message = with_last_successes(cluster.service(), Message(id="m", receiver="ops", notices=(stored,)))
    return message.notices[0], Formatter(lambda: "").render(message).text


def pages(admin, cluster):
    cluster.wall_us += HOUR_US // 10
    return page(admin, "/ui/"), page(admin, "/ui/runs/last")


@pytest.mark.parametrize(("pruned", "shown"), [(0, "never"), (2, "none in the stored history")])
def test_a_machine_on_which_the_job_always_failed_shows_no_last_success(admin, cluster, pruned, shown):
    cluster.add_job("backup")
    for run_id in ("first", "second", "last"):
        run(cluster, "backup", run_id, one=OK, two=FAILED)
    del cluster.rows[:pruned]
    notice, text = mail(cluster)
    overview, run_page = pages(admin, cluster)
    assert notice.last_success_wall_us == 0
    assert f"Last success on two: {shown}.\n" in text
    assert f"Last success on two: {shown}." in words(overview)
    assert f"Previous success on two {shown}" in words(run_page)


def test_the_last_success_on_a_machine_counts_even_if_that_run_failed_on_another(admin, cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "first", one=OK, two=OK)
    run(cluster, "backup", "second", one=FAILED, two=OK)
    expected = cluster.rows[-1].finished_wall_us
    run(cluster, "backup", "third", one=OK, two=FAILED)
    run(cluster, "backup", "last", one=OK, two=FAILED)
    notice, text = mail(cluster)
    assert (notice.last_success_wall_us, notice.last_success_agent) == (expected, "two")
    assert "Last success on two: " in text
    assert re.search(r'Previous success on two</dt>\s*<dd>\s*<a href="/ui/runs/second', pages(admin, cluster)[1])


def test_a_last_success_that_was_pruned_from_history_is_shown_without_a_machine(admin, cluster):
    cluster.add_job("backup")
    run(cluster, "backup", "first", two=OK)
    expected = cluster.rows.pop().finished_wall_us
    cluster.index += 10
    run(cluster, "backup", "last", two=FAILED)
    notice, text = mail(cluster)
    assert notice.last_success_wall_us == expected
    for shown in (text, *map(words, pages(admin, cluster))):
        assert "success on" not in shown
        assert "never" not in shown


@pytest.mark.parametrize("error", [None, OSError("disk I/O error")])
def test_a_notice_is_sent_even_if_its_execution_cannot_be_read(cluster, monkeypatch, error):
    cluster.add_job("backup")
    run(cluster, "backup", "last", one=OK, two=FAILED)
    monkeypatch.setattr(cluster, "execution", Mock(return_value=None, side_effect=error))
    text = mail(cluster)[1]
    assert text.startswith("backup failed on two.\n")
    assert "success" not in text


def test_a_success_from_before_a_gap_in_the_history_is_not_called_the_last_one(cluster):
    """The first run was kept because it failed on another machine. Later successes on `two` may have been pruned."""
    cluster.add_job("backup")
    run(cluster, "backup", "kept", one=FAILED, two=OK)
    run(cluster, "backup", "pruned", one=OK, two=OK)
    run(cluster, "backup", "last", one=OK, two=FAILED)
    del cluster.rows[2:4]
    cluster.gaps_before[cluster.rows[0].uid] = cluster.rows[2].index
    notice, _ = mail(cluster)
    assert (notice.last_success_wall_us, notice.never_succeeded) == (0, False)
