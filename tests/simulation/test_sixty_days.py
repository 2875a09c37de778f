"""Sixty days in the home of docs/home.md. Its owner follows a script, and expects what the manual promises."""

from __future__ import annotations

from collections import Counter, defaultdict

import pytest

from meshcron.domain import commands
from tests.simulation.guide_home import DAY_S, HOUR_S, IDLE_AFTER_S, JOBS, GuideHome, scaled_times
from tests.simulation.scenes import ask

pytestmark = pytest.mark.nightly

DAYS = 60
WEEKEND = (6, 7)
HOLIDAY = range(37, 47)
PAUSED = range(26, 33)
"""The days that lie wholly within the pause, as far as the backups are concerned."""


def script(home):
    """Return the owner's actions and the mishaps, as (day, hour, action)."""
    server, nas, laptop = home.server, home.nas, home.laptop

    def close_lid():
        if home.is_on(laptop):
            laptop.suspend()

    def open_lid():
        home.switch_on(laptop)

    def setting(name, *, to):
        return lambda: setattr(home, name, to)

    return [
        (0, 14, nas.suspend),
        *((day, 8, open_lid) for day in range(1, DAYS + 1) if day not in (*WEEKEND, *HOLIDAY)),
        *((day, 22, close_lid) for day in range(DAYS + 1)),
        # The lid closes during a backup: for an afternoon, and for the weekend.
        (3, 12.3, close_lid),
        (3, 15, open_lid),
        (5, 12.3, close_lid),
        (11, 12.3, laptop.shut_down),
        (15, 0, setting("is_disk_full", to=True)),
        (16, 10, setting("is_disk_full", to=False)),
        (20, 0, lambda: home.will_hang.add("backup")),
        (23, 10, lambda: home.kill("backup")),
        (25, 20, lambda: ask(home.world, commands.SetPaused(paused=True))),
        (32, 20, lambda: ask(home.world, commands.SetPaused(paused=False))),
        (50, 15, lambda: home.reboot(server)),
        (51, 15, lambda: home.reboot(laptop)),
        # The owner switches the NAS on to reboot it, and suspends it the next day.
        (52, 10, lambda: home.switch_on(nas)),
        (52, 11, lambda: home.reboot(nas)),
        (53, 10, nas.suspend),
        # One backup fails while the phone's service is down.
        (54, 20, setting("is_phone_down", to=True)),
        (55, 0, setting("is_disk_full", to=True)),
        (55, 6, setting("is_disk_full", to=False)),
        (55, 20, setting("is_phone_down", to=False)),
    ]


PHONE = [
    # The shutdown ends the backup.
    (11, "laptop-backup", "failure"),
    (12, "laptop-backup", "recovery"),
    # The disk is full.
    (15, "backup", "failure"),
    (15, "laptop-backup", "failure"),
    (16, "backup", "failure"),
    (16, "laptop-backup", "recovery"),
    (17, "backup", "recovery"),
    # The run of day 20 outlasts two more times, and is killed after one reminder.
    (22, "backup", "overdue"),
    (23, "backup", "overdue"),
    (24, "backup", "recovery"),
    # A week of the pause, and a week of the holiday.
    (32, "laptop-backup", "overdue"),
    (33, "laptop-backup", "recovery"),
    (43, "laptop-backup", "overdue"),
    (47, "laptop-backup", "recovery"),
    # The failure arrives in the evening.
    (55, "backup", "failure"),
    (56, "backup", "recovery"),
]

NAS_UNUSED_MAX_S = 3 * IDLE_AFTER_S
"""How long a woken NAS may be on without a use: until the run that it was woken for, or until `when_idle` after one."""


def true_status(home, job):
    """Return the status that follows from a job's processes, as the morning's look should find it."""
    ran = home.ran(job.name)
    ended = sorted((one for one in ran if one.result in ("success", "failure")), key=lambda one: one.end)
    succeeded = max((one.end for one in ended if one.result == "success"), default=0)
    if ended and ended[-1].result == "failure":
        return "failed"
    if any(one.hangs and not one.result and home.now - one.start > 2 * DAY_S for one in ran):
        return "overdue"
    if job.overdue_after_us and home.now - succeeded > 7 * DAY_S:
        return "overdue"
    if home.day in PAUSED:
        return "paused"
    if any(not one.result for one in ran):
        return "running" if any(not one.result and one.machine != "laptop" for one in ran) else "ok"
    return "ok" if ran else "new"


def live(home):
    """Follow the script. Returns the wrong statuses of the mornings, and the days on which the NAS was left on."""
    actions = defaultdict(list)
    for day, hour, action in script(home):
        actions[day * DAY_S + round(hour * HOUR_S)].append(action)
    wrong, left_on = [], set()
    while home.day <= DAYS:
        home.run_second()
        second = int(home.now)
        for action in actions.pop(second, ()):
            action()
        for job in JOBS if home.day and second % DAY_S == 7 * HOUR_S else ():
            status, expected = home.status(job.name), true_status(home, job)
            if (status.status, status.is_warning) != (expected, expected in ("failed", "overdue")):
                wrong.append((home.day, job.name, expected, status.status, status.reason()))
        if home.is_nas_woken and home.nas_unused_s > NAS_UNUSED_MAX_S:
            left_on.add(home.day)
    assert not actions
    return wrong, sorted(left_on)


def successes(home, job):
    """Return the day of each process of a job that has succeeded."""
    return sorted(int(one.end // DAY_S) for one in home.ran(job) if one.result == "success")


def days_except(*days):
    return [day for day in range(1, DAYS + 1) if day not in days]


@pytest.mark.timeout(900)
def test_in_sixty_days_the_owner_gets_the_right_messages_and_statuses_and_the_nas_sleeps():
    with scaled_times():
        home = GuideHome(seed=1)
        wrong_statuses, nas_left_on = live(home)
    assert [(day, job, event) for day, receiver, job, event in home.messages if receiver == "phone"] == PHONE

    # On day 22, the night's run succeeds before the run of day 20 becomes overdue.
    pings = [(day, event in ("success", "recovery")) for day, to, _, event in home.messages if to == "check"]
    assert [day for day, is_up in pings if is_up] == days_except(15, 16, 20, 23, *PAUSED, 55)
    assert [day for day, is_up in pings if not is_up] == [15, 16, 22, 23, 55]

    assert wrong_statuses == []
    assert (nas_left_on, home.interrupted) == ([], [])

    assert successes(home, "backup") == days_except(15, 16, 20, *PAUSED, 55)
    # On day 8, Friday's run continues and Sunday's catches up. After the holiday, the last day's catches up.
    at_noon = days_except(5, *WEEKEND, 11, 15, *PAUSED, *HOLIDAY)
    assert successes(home, "laptop-backup") == sorted([*at_noon, 8, 8, 47])
    assert successes(home, "update") == [10, 40]
    hours = dict.fromkeys(days_except(*PAUSED), 24) | {0: 11, 25: 20, 32: 4}
    assert Counter(successes(home, "sync")) == hours
