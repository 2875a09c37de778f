"""`Changes` collects the changes in the cluster and publishes them to subscribers as batched events."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.api.base.changes import CLIENTS_PER_BATCH, COMMENT, COMMENT_TURNS, NAMED_MAX, Changes
from meshcron.errors import NoEvents
from meshcron.formats.rows import Drop, DropHistory, ExecutionRow, JobStateRow, MetaRow, Row
from meshcron.service.standalone import OVERDUE_US
from tests.unit import virtual_time
from tests.unit.api.api_fake import NOW_US, FakeCluster


class Listener:
    """A subscriber that records the data that is published to it."""

    def __init__(self) -> None:
        self.received: list[bytes] = []
        self.ended = False

    def publish(self, data: bytes) -> None:
        self.received.append(data)

    def end(self) -> None:
        self.ended = True

    @property
    def events(self) -> list[tuple[str, str, str]]:
        """The kind, name and id of each received event."""
        found = re.findall(r"event: (\w+)\ndata: (.*)\n\n", b"".join(self.received).decode())
        return [(kind, json.loads(data)["name"], json.loads(data)["id"]) for kind, data in found]


class ChangeFeed:
    """A fake cluster with one job, and one subscriber to its changes."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.cluster.add_job("backup")
        self.changes = Changes(self.cluster.service())
        self.listener = Listener()
        self.changes.add(self.listener)

    def run(self, name: str = "backup") -> ExecutionRow:
        """Add an execution of the job and return its row."""
        return ExecutionRow(self.cluster.add_execution(name))

    def state(self, name: str = "backup") -> Row:
        """The row of a job's counters."""
        return JobStateRow(self.cluster.views[name].uid, 1, 0, 0, 0, 0, 0, 0, "success", 0)


def run_scenario(scenario: Callable[[ChangeFeed], Any]) -> None:
    """Run a scenario on a new event loop with virtual time."""

    async def main() -> None:
        feed = ChangeFeed()
        result = scenario(feed)
        if asyncio.iscoroutine(result):
            await result
        feed.changes.remove(feed.listener)

    virtual_time.run(main())


def test_repeated_changes_of_one_job_or_run_are_published_as_one_event() -> None:
    """A job and its run are written five times. Subscribers get one event for the job and one for the run, and nothing
    more when events are next published."""

    def scenario(feed: ChangeFeed) -> None:
        run = feed.run()
        for _ in range(5):
            feed.changes.on_rows_written([run, feed.state()])
        feed.changes.turn()
        feed.changes.turn()
        run_id = run.execution.run_id
        assert sorted(feed.listener.events) == [("job", "backup", "backup"), ("run", "backup", run_id)]
        assert len(feed.listener.received) == 1

    run_scenario(scenario)


def test_lock_change_publishes_an_event_for_each_job_with_that_lock() -> None:
    """The page of each of these jobs shows who holds the lock, so it must be refreshed."""

    def scenario(feed: ChangeFeed) -> None:
        for name in ("report", "copy"):
            feed.cluster.add_job(name, lock="db")
        feed.changes.turn()
        feed.listener.received.clear()
        for row in (MetaRow("lock db", "[]"), Drop("meta", ("lock db",))):
            feed.changes.on_rows_written([row, MetaRow("applied", "1 1 1")])
            feed.changes.turn()
        assert sorted(feed.listener.events) == 2 * [("job", "copy", "copy")] + 2 * [("job", "report", "report")]

    run_scenario(scenario)


def test_event_for_a_deleted_job_includes_its_name() -> None:
    """The event names the job, although the catalog no longer contains it."""

    def scenario(feed: ChangeFeed) -> None:
        uid = feed.cluster.views.pop("backup").uid
        feed.cluster.index += 1
        feed.changes.on_rows_written([DropHistory(uid, 0, 0)])
        feed.changes.turn()
        assert feed.listener.events == [("job", "backup", "backup")]

    run_scenario(scenario)


def test_leader_changes_and_member_failures_are_published_as_events() -> None:

    def scenario(feed: ChangeFeed) -> None:
        feed.cluster.leader = "agent2"
        feed.changes.turn()
        feed.cluster.leader = ""
        feed.changes.turn()
        feed.cluster.failed = feed.cluster.names.values()
        feed.changes.turn()
        assert feed.listener.events[:2] == [("leader", "agent2", "node-2"), ("leader", "", "")]
        assert sorted(feed.listener.events[2:]) == [("member", "agent1", "node-1"), ("member", "agent2", "node-2")]

    run_scenario(scenario)


def test_heartbeats_publish_no_events() -> None:
    """A heartbeat changes only a member's load and the time of its last contact, which is no reason for clients to
    reload."""

    def scenario(feed: ChangeFeed) -> None:
        feed.cluster.silent_us += 1000
        feed.changes.turn()
        feed.cluster.conditions["agent1"] = replace(feed.cluster.conditions["agent1"], load=0.43)
        feed.changes.turn()
        assert feed.listener.events == []

    run_scenario(scenario)


@pytest.mark.parametrize("rows", [(), (MetaRow("pause", "1"),)])
def test_subscribers_get_one_event_for_all_jobs_after_a_snapshot_or_a_cluster_pause(rows: tuple[Row, ...]) -> None:
    """Loading a snapshot or pausing the cluster affects every job. Subscribers get a `job` event with an empty job
    name, which stands for all jobs."""

    def scenario(feed: ChangeFeed) -> None:
        feed.changes.on_rows_written(rows)
        feed.changes.turn()
        assert ("job", "", "") in feed.listener.events
        assert not any(name for _, name, _ in feed.listener.events)

    run_scenario(scenario)


def test_subscribers_get_one_summary_event_when_very_many_runs_change_at_once() -> None:
    """When a few runs change, subscribers get one event for each run. When a thousand change at once, they get a single
    `run` event without a run ID."""

    def scenario(feed: ChangeFeed) -> None:
        feed.changes.on_rows_written([feed.run() for _ in range(NAMED_MAX)])
        feed.changes.turn()
        assert len(feed.listener.events) == NAMED_MAX + 1  # and the job
        feed.listener.received.clear()
        feed.changes.on_rows_written([feed.run() for _ in range(1000)])
        feed.changes.turn()
        assert sorted(feed.listener.events) == [("job", "backup", "backup"), ("run", "", "")]

    run_scenario(scenario)


def test_idle_stream_gets_periodic_keepalive_comments() -> None:

    def scenario(feed: ChangeFeed) -> None:
        for _ in range(2 * COMMENT_TURNS):
            feed.changes.turn()
        assert feed.listener.received == [COMMENT, COMMENT]

    run_scenario(scenario)


def test_an_event_is_sent_to_many_subscribers_in_batches() -> None:
    """A hundred clients subscribe to change events. An event reaches them one batch at a time, so that the agent can do
    other work in between."""
    # Also, a subscriber over the limit is refused. Closing the feed ends all subscriptions and refuses new ones.

    async def scenario(feed: ChangeFeed) -> None:
        more = [Listener() for _ in range(2 * CLIENTS_PER_BATCH)]
        feed.changes.clients_max = len(more) + 1
        for one in more:
            feed.changes.add(one)
        with pytest.raises(NoEvents, match="101 clients are already subscribed"):
            feed.changes.add(Listener())
        feed.changes.on_rows_written([feed.run()])
        feed.changes.turn()
        assert sum(bool(one.received) for one in more) == CLIENTS_PER_BATCH - 1
        for _ in range(3):
            await asyncio.sleep(0)
        assert all(one.received == feed.listener.received for one in more)
        await feed.changes.close()
        assert all(one.ended for one in more)
        with pytest.raises(NoEvents):
            feed.changes.add(Listener())
        for one in more:
            feed.changes.remove(one)

    run_scenario(scenario)


def test_changes_are_not_collected_while_there_is_no_subscriber() -> None:

    def scenario(feed: ChangeFeed) -> None:
        feed.changes.remove(feed.listener)
        feed.changes.on_rows_written([feed.run()])
        feed.changes.add(feed.listener)
        feed.changes.turn()
        assert feed.listener.received == []

    run_scenario(scenario)


def test_subscribers_get_one_event_when_the_result_of_a_standalone_job_becomes_overdue() -> None:
    """A machine does not report a run of its standalone job in time. No log entry marks that moment, but subscribers
    must still learn that the job has changed."""

    def scenario(feed: ChangeFeed) -> None:
        feed.cluster.add_holder("backup", "agent2", due_wall_us=NOW_US)
        feed.changes.turn()
        assert feed.listener.events == []
        feed.cluster.wall_us += OVERDUE_US
        feed.changes.turn()
        feed.changes.turn()
        assert feed.listener.events == [("job", "backup", "backup")]

    run_scenario(scenario)
