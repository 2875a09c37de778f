"""The event `setup` over months: healthy clusters send none, and each lasting problem is sent three times."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from meshcron.core.schedule.calendars import calendar_body, day_of
from meshcron.domain import commands
from meshcron.domain.event_types import MACHINE_EVENTS
from meshcron.domain.model import HOST_TAG, Resource
from meshcron.domain.notices import NotifyRule, Receiver, SendResult, receiver_remedy
from meshcron.runtime.reminders.watch import FILE
from tests.simulation.neglect import MAIL, Site
from tests.simulation.scenes import add_receiver, ask, led, put, run_now

pytestmark = pytest.mark.slow

NIGHTLY = "@every 4s"
"""Once in a simulated day."""

LOW_DISK = "the disk is almost full: free some space"
REFUSED = SendResult("535 wrong password", is_final=True)
PCS = ("pc01", "pc02", "pc03")


def add_calendar(site, name, days_left):
    body = calendar_body(str(day_of(site.wall_us) + timedelta(days_left)))
    ask(site.world, commands.PutResource(Resource("calendar", name, body)))


def fail_a_delivery(site, receiver):
    site.results[receiver] = REFUSED
    put(site.world, "report", "@manually", notify=NotifyRule(on=("success", "failure"), to=(receiver,)))
    run_now(site.world, "report")
    assert site.world.run_until(lambda: any(one.error for one in led(site.world).agent.state.deliveries()), 30)


def school_days(site):
    """The PCs lose power each night, and stay off at weekends and for three weeks of holidays."""

    def routine(day, hour):
        for pc in (site[name] for name in PCS):
            if hour == 3 and not pc.is_on and day % 7 < 5 and day not in range(42, 63):
                pc.boot()
            elif hour == 21 and pc.is_on:
                pc.host.crash()

    return routine


def test_two_healthy_servers_send_nothing_in_90_days(tmp_path):
    """They are restarted all the time, renew their certificates in time, and have an unused calendar that has ended.
    One is off for five days, and later paused and off for a month."""
    site = Site(tmp_path, ["web1", "web2"])
    web1, web2 = site["web1"], site["web2"]
    add_calendar(site, "unused", -1)
    add_calendar(site, "holidays", 365)
    put(site.world, "etc-backup", NIGHTLY, skip=("holidays",))

    def routine(day, hour):
        web1.restart(is_clean=True)
        if hour == 0 and day % 5 == 0:
            web1.serve_certificate(days=6, days_left=6)
        if hour == 0 and day % 60 == 0:
            web2.serve_certificate(days=90, days_left=90)
        if (day, hour) == (40, 0):
            ask(site.world, commands.SetPaused(paused=True, tag=f"{HOST_TAG}=web2"))
        if hour == 0 and day in (10, 40):
            web2.host.crash()
        if hour == 0 and day in (15, 70):
            assert "web2" in web1.host.agent.state.down
            web2.boot()

    site.run_until_day(90, routine)
    assert site.attempts == []


def test_a_healthy_home_sends_nothing_in_90_days(tmp_path):
    """The NAS is awake at night, and the laptop by day, except on a holiday. Each backup briefly fills a disk."""
    site = Site(tmp_path, ["server"], sleepers=["nas", "laptop"])
    put(site.world, "backup", NIGHTLY, tags={HOST_TAG: "server"})

    def routine(day, hour):
        site["server"].disk_warning = LOW_DISK if hour == 3 else ""
        for name, is_awake in (("nas", hour < 9), ("laptop", hour >= 9 and day not in range(30, 51))):
            if is_awake and not site[name].is_on:
                site[name].host.resume()
            elif site[name].is_on and not is_awake:
                site[name].host.suspend()

    site.run_until_day(90, routine)
    assert site.attempts == []


@pytest.mark.nightly
def test_a_healthy_lab_sends_nothing_in_90_days(tmp_path):
    site = Site(tmp_path, ["server"], sleepers=PCS, workers=PCS)
    put(site.world, "clean", NIGHTLY)
    site.run_until_day(90, school_days(site))
    assert site.attempts == []


def test_each_problem_is_sent_three_times_and_those_that_are_due_together_share_a_message(tmp_path):
    site = Site(tmp_path, ["server"], workers=["pc", "gone"])
    add_receiver(site.world, "old", MAIL)
    fail_a_delivery(site, "old")
    add_calendar(site, "holidays", 30)
    put(site.world, "payroll", "@daily", skip=("holidays",))
    site["gone"].host.crash()
    troubled = site["server"], site["pc"]
    for machine in troubled:
        machine.disk_warning, machine.has_spare_python = LOW_DISK, True
        machine.serve_certificate(days=90, days_left=9)

    def crash(_day, _hour):
        for machine in troubled:
            machine.restart(is_clean=False)

    site.run_until_day(90, crash)
    shared = [f"535 wrong password. Try: {receiver_remedy('old')}", "the calendar 'holidays'"]
    shared += [f"on pc, server: the {text}" for text in ("disk", "certificate", "system's Python")]
    for text in (*shared, "on pc, server: the agent has crashed"):
        assert site.days_of(text) == [1, 7, 30], text
    assert all(text in site.attempts[0][2] for text in shared)
    assert site.days_of("gone has been offline") == [7, 13, 36]
    assert len(site.days_of()) <= 9
    assert not (site["pc"].directory / FILE).exists()


def test_a_receiver_that_gets_a_new_password_is_not_reported_again(tmp_path):
    site = Site(tmp_path, ["server"])
    add_receiver(site.world, "old", MAIL)
    fail_a_delivery(site, "old")
    site.run_until_day(2)
    stored = led(site.world).agent.state.resources["receiver", "old"]
    ask(site.world, commands.PutResource(stored, has_new_connection=True))
    site.run_until_day(9)
    assert site.days_of() == [1]


def test_the_problem_of_pcs_that_are_off_at_night_lasts(tmp_path):
    site = Site(tmp_path, ["server"], sleepers=PCS, workers=PCS)
    for name in PCS:
        site[name].has_spare_python = True
    site.run_until_day(9, school_days(site))
    assert [site.days_of(name) for name in PCS] == [[1, 7]] * 3


def test_a_new_leader_continues_the_count(tmp_path):
    site = Site(tmp_path, ["a", "b", "c"], workers=["pc"])
    site["pc"].disk_warning = LOW_DISK
    site.run_until_day(3)
    led(site.world).crash()
    site.run_until_day(9)
    assert site.days_of("disk") == [1, 7]


def test_the_survivor_of_two_machines_reminds_of_the_outage_until_it_ends(tmp_path):
    site = Site(tmp_path, ["web1", "web2"])
    site.world.run_for(3)
    site["web1"].host.crash()
    assert site.world.run_until(lambda: site["web2"].host.agent.shared.outages.open, 120)
    site.run_until_day(9)
    site["web1"].boot()
    site.run_until_day(32)
    assert site.days_of() == site.days_of("on web2: no contact with a leader since") == [1, 7]


@pytest.mark.parametrize(
    "result",
    [SendResult(), replace(REFUSED, deferred=("ann",)), replace(REFUSED, is_title_delivered=True)],
    ids=["all", "one recipient", "the title"],
)
def test_a_message_is_retried_daily_until_something_is_delivered(tmp_path, result):
    site = Site(tmp_path, ["server"])
    site["server"].disk_warning, site.results["me"] = LOW_DISK, REFUSED
    site.run_until_day(4)
    site.results["me"] = result
    site.run_until_day(12)
    assert site.days_of() == [1, 2, 3, 4, 10]


def test_a_receiver_that_works_again_is_notified_of_its_failure_once(tmp_path):
    site = Site(tmp_path, ["server"])
    fail_a_delivery(site, "me")
    site.results.clear()
    site.run_until_day(9)
    assert site.days_of() == [1]


def test_an_agent_that_cannot_store_the_count_sends_only_while_it_keeps_running(tmp_path):
    site = Site(tmp_path, ["server"])
    server = site["server"]
    server.disk_warning = LOW_DISK
    site.run_until_day(1)
    (server.directory / f"{FILE}.new").mkdir()
    site.run_until_day(3, lambda *_: server.restart(is_clean=True))
    assert site.attempts == []
    site.run_until_day(11)
    assert site.days_of() == [3, 9]


def test_a_damaged_count_begins_again(tmp_path):
    site = Site(tmp_path, ["server"])
    site["server"].disk_warning = LOW_DISK
    (site["server"].directory / FILE).write_bytes(b'[{"machine":"\xff')
    site["server"].restart(is_clean=True)
    site.run_until_day(2)
    assert site.days_of() == [1]


def test_pings_owners_and_webhooks_for_machine_events_get_no_setup(tmp_path):
    site, hook = Site(tmp_path, ["server"]), replace(MAIL, kind="webhook", to="http://hook/")
    receivers = {
        "chat": hook,
        "admin": replace(MAIL, on=("machine_down",)),
        "power": replace(hook, on=MACHINE_EVENTS),
        "ping": replace(hook, kind="ping"),
        "owners": replace(MAIL, to=""),
        "jobs": Receiver(kind="mail", to="jobs@example.org"),
    }
    for name, receiver in receivers.items():
        add_receiver(site.world, name, receiver)
    site["server"].disk_warning = LOW_DISK
    site.run_until_day(2)
    assert sorted(name for _, name, _ in site.attempts) == ["admin", "chat", "me"]
