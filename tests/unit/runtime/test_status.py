"""The status of an agent: its own view, its members, its warnings, and whether it accepts writes."""

from __future__ import annotations

import getpass
import platform
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.agent import Agent
from meshcron.core.schedule.calendars import calendar_body, day_of
from meshcron.domain import commands
from meshcron.domain.model import Condition, Job, Resource
from meshcron.domain.notices import Delivery
from meshcron.errors import Diagnostic
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Admit, Endpoint, Heartbeat, Profile, Stop
from meshcron.formats.protocol import PROTOCOL
from meshcron.formats.rows import MarkRow
from meshcron.formats.run_as import with_users
from meshcron.runtime.status import ALIVE, FAILED, LEAVING, AgentStatus, host_attributes, unreached
from meshcron.version import version
from tests.unit.core.disk import CLUSTER, NODE, START_WALL_US
from tests.unit.core.lab import Lab
from tests.unit.runtime.samples import FACTS


def status_of(lab: Lab) -> AgentStatus:
    return AgentStatus(lab.agent, FACTS, lab.now)


def leaderless() -> Lab:
    """An agent that has no leader yet, because its disk does not respond."""
    lab = Lab()
    lab.disk_answers = False
    return lab.start()


def test_the_status_of_a_leader_has_its_identity_cluster_and_counts() -> None:
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.run()
    view = status_of(lab).agent_view()
    assert (view.name, view.version, view.tags, view.fingerprint) == ("one", version(), {"role": "web"}, "ab12")
    assert (view.cluster, view.leader, view.paused, view.warnings) == (CLUSTER, "one", False, ("the API is open",))
    assert (view.jobs, view.open_executions, view.started_wall_us) == (1, 1, START_WALL_US)
    assert view.commit_index == view.applied_index == lab.agent.state.applied.index
    assert view.term >= 1


class SmallDisk:
    """A fake disk whose free space is described by a word such as "much" or "nothing"."""

    def __init__(self, free: str) -> None:
        self.free = free

    def is_full(self) -> bool:
        return self.free == "nothing"

    def is_read_only(self) -> bool:
        return self.free == "nothing writable"

    def warning(self) -> Diagnostic:
        return Diagnostic("" if self.free == "much" else f"{self.free} is free")


@pytest.mark.parametrize(
    ("free", "ready"), [("much", True), ("little", True), ("nothing", False), ("nothing writable", False)]
)
def test_a_full_disk_causes_a_warning_and_makes_the_agent_not_ready(free: str, ready: bool) -> None:
    """An almost full disk causes only a warning. In every case, the agent still accepts writes."""
    lab = Lab().start()
    here = AgentStatus(lab.agent, FACTS, lab.now, disk=SmallDisk(free))
    low = () if free == "much" else (f"{free} is free",)
    assert here.agent_view().warnings == (*FACTS.warnings, *low)
    assert here.why_not_ready() == (None if ready else f"{free} is free")
    assert here.why_no_writes() is None


def test_the_status_of_a_renamed_agent_shows_its_old_name_until_the_cluster_accepts_the_new_one() -> None:
    """An agent is configured with a new name, but the cluster still has the old one. If another member already has the
    new name, the status also warns of the conflict and says how to resolve it."""
    lab = Lab().start()
    renamed = AgentStatus(lab.agent, replace(FACTS, name="another"), lab.now)
    assert (renamed.agent_view().name, renamed.agent_view().warnings) == ("one", FACTS.warnings)
    lab.hear(Admit(heartbeat(lab, Fence(1, 7)).profile))
    view = renamed.agent_view()
    assert view.name == "one"
    assert "another member has that name. Try: meshcron members rm another" in view.warnings[-1]


def test_status_warns_of_another_cluster_while_it_is_present() -> None:
    messages = ["another cluster is on this network"]
    here = AgentStatus(Lab().start().agent, FACTS, Lab().now, other_clusters=lambda: "".join(messages))
    assert here.agent_view().warnings == (*FACTS.warnings, *messages)
    messages.clear()
    assert here.agent_view().warnings == FACTS.warnings


def test_the_status_of_an_agent_shows_a_later_pause_and_a_new_job() -> None:
    lab = Lab().start()
    here = status_of(lab)
    lab.ask(commands.SetPaused(True))
    lab.put(schedule="@manually")
    assert (here.agent_view().paused, here.agent_view().jobs) == (True, 1)


def test_an_agent_that_is_not_a_replica_reports_no_jobs_or_log_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent has stopped being a replica, so its copy of the jobs is stale. Its status shows 0 for the number of jobs
    and for the log index."""
    # The term comes from the leader's heartbeat.
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.run()
    beat = heartbeat(lab, Fence(1, 7))
    lab.hear(Admit(beat.profile))
    monkeypatch.setattr(Agent, "is_replica", False)
    monkeypatch.setattr(Agent, "leader", beat.profile.node_id)
    lab.give(events.MessageReceived(beat.profile.node_id, beat))
    view = status_of(lab).agent_view()
    assert (view.jobs, view.open_executions, view.applied_index, view.term) == (0, 0, 0, 7)


def test_an_agent_without_a_leader_reports_that_it_is_not_ready() -> None:
    """The agent still returns its status, with no leader, cluster or members."""
    here = status_of(leaderless())
    assert here.why_not_ready()
    view = here.agent_view()
    assert (view.leader, view.cluster) == ("", "")
    assert here.member_views() == []
    assert status_of(Lab().start()).why_not_ready() is None


def test_a_restarted_member_without_the_log_reports_that_it_is_looking_for_its_cluster() -> None:
    """An agent that was a member restarts, and finds no other agent. Its status says that it is looking for its
    cluster, and what to do if that cluster is permanently gone."""
    # Such an agent waits ten minutes for its cluster before it creates a new one.
    assert status_of(leaderless()).why_not_ready() == "this agent is looking for a cluster"
    lab = Lab()
    lab.disk_answers = False
    lab.disk.write([MarkRow(7, 0, 3, CLUSTER)])
    why = status_of(lab.start()).why_not_ready() or ""
    assert why.startswith(
        "this agent is looking for the cluster that it was a member of; if that cluster is permanently gone"
    )
    assert why.endswith("Try: meshcron doctor")


def test_the_member_view_has_the_role_tags_and_load_of_the_agent() -> None:
    """The only agent is alive, is the leader, and runs one execution."""
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.run()
    (member,) = status_of(lab).member_views()
    assert (member.node_id, member.name) == (NODE, "one")
    assert (member.status, member.voter, member.leader, member.running) == (ALIVE, True, True, 1)
    assert (member.tags, member.facts, member.version) == ({"role": "web"}, {"meshcron.os": "linux"}, version())
    assert member.condition is not None
    assert (member.condition.slots, member.condition.started_wall_us, member.silent_us) == (2, START_WALL_US, 0)
    assert member.condition.cpus >= 1


def heartbeat(lab: Lab, fence: Fence) -> Heartbeat:
    """A heartbeat of another agent, whose clock is 1.5 ms ahead."""
    other = Profile(
        node_id="b" * 32,
        name="another",
        public_key="",
        endpoint=Endpoint("192.0.2.2", 8946, 8947, 8948),
        tags={"role": "db"},
        facts={"meshcron.os": "freebsd"},
        incarnation=1,
        version="9.9",
        protocol=PROTOCOL,
    )
    return Heartbeat(
        profile=other,
        fence=fence,
        leader=NODE,
        cluster_us=0,
        wall_us=lab.now().wall_us + 1500,
        running=3,
        applied_index=0,
        roster_index=0,
    )


def test_the_member_list_shows_the_data_from_the_last_heartbeat_of_each_member() -> None:
    """A new member that has sent no heartbeat yet is shown as failed. After its first heartbeat, it is shown as alive,
    with its tags, load, address and clock skew."""
    lab = Lab().start()
    other = heartbeat(lab, Fence()).profile
    lab.hear(Admit(other))
    (silent, own) = status_of(lab).member_views()
    assert (silent.name, silent.status, silent.tags, silent.running) == ("another", FAILED, {}, 0)
    assert (silent.condition, silent.silent_us) == (None, None)
    assert (own.name, own.status, own.leader) == ("one", ALIVE, True)
    lab.give(events.MessageReceived(other.node_id, heartbeat(lab, Fence())))
    heard = status_of(lab).member_views()[0]
    assert (heard.status, heard.tags, heard.facts) == (ALIVE, other.tags, other.facts)
    assert (heard.running, heard.address, heard.port, heard.version) == (3, "192.0.2.2", 8947, "9.9")
    assert (heard.clock_skew_ms, heard.leader, heard.voter) == (1, False, False)
    assert (heard.condition, heard.silent_us) == (None, 0)
    reported = Condition(slots=8, cpus=4, load=0.5, started_wall_us=1)
    lab.give(events.MessageReceived(other.node_id, replace(heartbeat(lab, Fence()), condition=reported)))
    assert status_of(lab).member_views()[0].condition == reported
    lab.put(schedule="@manually", tags={"role": "db"})
    lab.run()
    lab.ask(commands.RemoveMember("another"))
    assert status_of(lab).member_views()[0].status == LEAVING


@pytest.mark.parametrize(
    ("page", "url"),
    [
        ("http://:8080", "http://192.0.2.2:8080"),
        ("https://db.example:443", "https://db.example:443"),
        ("http://[fd00::1]:80", "http://[fd00::1]:80"),
        ("", ""),
        ("javascript://:1", ""),
        ("http://a@b.example:80", ""),
        ("http://:80/path", ""),
    ],
)
def test_the_web_ui_url_that_another_member_announces_is_validated(page: str, url: str) -> None:
    """The web UI links to this URL, so anything but a plain HTTP or HTTPS address is dropped."""
    lab = Lab().start()
    heard = heartbeat(lab, Fence())
    lab.hear(Admit(heard.profile))
    lab.give(events.MessageReceived(heard.profile.node_id, replace(heard, profile=replace(heard.profile, page=page))))
    assert status_of(lab).member_views()[0].url == url


def test_the_member_list_shows_the_new_address_of_an_agent_whose_address_changed() -> None:
    lab = Lab().start()
    lab.give(events.EndpointChanged(Endpoint("192.0.2.1", 8946, 8947, 8948)))
    (member,) = status_of(lab).member_views()
    assert (member.address, member.port) == ("192.0.2.1", 8947)


def test_changed_tags_appear_in_the_status_and_apply_to_new_runs() -> None:
    """A SIGHUP reloads the tags."""
    lab = Lab().start()
    lab.put(schedule="@manually", tags={"role": "db"})
    lab.give(events.TagsChanged({"role": "db"}))
    assert status_of(lab).agent_view().tags == status_of(lab).member_views()[0].tags == {"role": "db"}
    lab.run()
    assert len(lab.running) == 1


def test_an_agent_has_the_documented_built_in_tags() -> None:
    """The built-in tags, such as `meshcron.host` and `meshcron.os`, describe the machine."""
    assert host_attributes("box") == {
        "meshcron.user": getpass.getuser(),
        "meshcron.host": "box",
        "meshcron.os": platform.system().lower(),
        "meshcron.arch": platform.machine(),
    }


# ---- why something waits


def waiting(lab: Lab) -> str:
    """The reason why the newest execution is waiting."""
    return status_of(lab).why_waiting(lab.executions()[-1])


def test_an_execution_that_waits_for_a_slot_shows_that_reason() -> None:
    """The reason appears shortly after the due time. A running execution has none."""
    lab = Lab(slots=2).start()
    lab.put(schedule="@manually")
    for _ in range(3):
        lab.run()
    assert waiting(lab) == ""
    lab.advance(2)
    assert waiting(lab) == "all 2 slots of one are in use; job has the most slots (2 of 2)"
    assert status_of(lab).why_waiting(lab.executions()[0]) == ""
    lab.end(lab.executions()[0].id)
    lab.advance(2)
    assert waiting(lab) == ""


def test_a_blocked_execution_names_the_job_with_the_most_slots() -> None:
    lab = Lab(slots=8).start()
    lab.put(schedule="@manually")
    for _ in range(8):
        lab.run()
    lab.advance(2)
    kept = "the last slots of one are kept for jobs that are not running; job has the most slots (7 of 8)"
    assert [status_of(lab).why_waiting(one) for one in lab.executions()] == [""] * 7 + [kept]


def test_an_execution_that_is_stopped_or_not_yet_due_is_not_shown_as_waiting_for_a_slot() -> None:
    """All slots of a machine are in use. Another execution is shown as waiting only after it becomes due, and only
    until it is stopped."""
    lab = Lab(slots=2).start()
    lab.put(schedule="@manually")
    lab.put("later", schedule="@at 2027-01-15T08:00:05Z")
    for _ in range(2):
        lab.run()
    lab.advance_to(3)
    assert status_of(lab).why_waiting(lab.only("later")) == ""
    lab.loses = lambda message: isinstance(message, Stop)
    lab.advance_to(8)
    assert status_of(lab).why_waiting(lab.only("later")) != ""
    lab.ask(commands.StopRun(lab.only("later").run_id))
    assert status_of(lab).why_waiting(lab.only("later")) == ""


def test_an_unreachable_receiver_causes_a_warning() -> None:
    """A receiver with several addresses gets one warning. A receiver whose last delivery succeeded gets none."""
    failed = Delivery(receiver="ops", error="it is down", at_wall_us=1)
    good = Delivery(receiver="chat", at_wall_us=1)
    remedy = (
        'Try: if its password or address has changed, repeat its "meshcron notify add" with --replace. '
        "Then: meshcron notify test ops"
    )
    expected_warning = f"cannot deliver notifications to 'ops': it is down. {remedy}"
    assert list(map(str, unreached([good, failed, failed]))) == [expected_warning]
    owner = Delivery(receiver="ops", to="ann@example.org", error="it is down", at_wall_us=1)
    assert [str(warning).rpartition(": ")[2] for warning in unreached([owner])] == [
        "meshcron notify test ops --to ann@example.org"
    ]
    refused = Delivery(receiver="ops", error="400", at_wall_us=1, given_up=1)
    assert list(map(str, unreached([refused]))) == [f"the last notification to 'ops' failed: 400. {remedy}"]


@pytest.mark.parametrize(("days_left", "verb"), [(31, ""), (30, "ends"), (0, "ends"), (-1, "ended")])
def test_a_calendar_in_use_that_ends_soon_causes_a_warning(days_left: int, verb: str) -> None:
    """There is one warning for all jobs that use the calendar, and none if they are disabled."""
    lab = Lab().start()
    last = day_of(lab.now().wall_us) + timedelta(days_left)
    lab.ask(commands.PutResource(Resource("calendar", "holidays", calendar_body(f"2000-01-01\n{last}"))))
    job = Job(name="a", schedule="@daily", command="x", skip=("holidays",))
    lab.ask(commands.PutJob(replace(job, disabled=True)))
    assert status_of(lab).agent_view().warnings == FACTS.warnings
    lab.ask(commands.PutJob(job))
    lab.ask(commands.PutJob(replace(job, name="b")))
    warnings = [one.partition(":")[0] for one in status_of(lab).agent_view().warnings[1:]]
    assert warnings == ([f"the calendar 'holidays' {verb} on {last}"] if verb else [])


def test_a_comma_in_the_run_as_option_does_not_separate_two_users() -> None:
    """`--run-as alice,bob` is one invalid name, so the agent cannot run jobs as either user. It must not list them in
    its `meshcron.run_as` tag."""
    # Otherwise `import crontab --take-over` would take over cron jobs that the agent cannot run.
    assert with_users({}, ["alice,bob", "www"]) == {"meshcron.run_as": "www"}


@pytest.mark.parametrize(
    ("own_page", "is_online", "can_vote", "expected"),
    [
        ("", True, True, "https://b:8443"),
        ("http://a:8080", True, True, "https://b:8443"),
        ("http://a:8080", False, True, "http://a:8080"),
        ("", False, True, "https://b:8443"),
        ("", True, False, ""),
    ],
)
def test_notifications_link_to_the_web_ui_that_another_machine_shares(
    own_page: str, is_online: bool, can_vote: bool, expected: str
) -> None:
    """A notification contains a link to the web UI. If another machine shares its web UI on the network, the agent
    links to that one instead of its own."""
    # If the sharing machine is offline, its URL is used only if the agent has none. A worker's URL is never used.
    lab = Lab().start()
    own = replace(lab.agent.known.profile(), page=own_page)
    beat = SimpleNamespace(profile=replace(own, node_id="b", name="b", page="", shared_page="https://b:8443"))
    agent: Any = SimpleNamespace(
        known=SimpleNamespace(profile=lambda: own),
        ring=SimpleNamespace(beat_of={"b": beat}.get),
        roster=lambda: [SimpleNamespace(node_id="b", can_vote=can_vote)],
        is_heard=lambda node_id, _: is_online or node_id == NODE,
    )
    assert AgentStatus(agent, FACTS, lab.now).page_url() == expected


@pytest.mark.parametrize("is_worker", [True, False])
def test_a_worker_that_is_configured_to_vote_gets_a_warning(monkeypatch: pytest.MonkeyPatch, is_worker: bool) -> None:
    """A machine joined as a worker, and its configuration now allows it to vote. The cluster never promotes a worker,
    so a warning tells the operator to remove the machine and let it join again."""
    lab = Lab().start()
    member = replace(lab.agent.roster()[0], can_vote=not is_worker)
    monkeypatch.setattr(type(lab.agent.known), "member", lambda *_: member)
    warnings = [one.remedy for one in status_of(lab).warnings() if "stays a worker" in one.text]
    assert [f'"meshcron members rm {FACTS.name}"' in one for one in warnings] == [True] * is_worker
