"""Ten days in the home of docs/home.md on real agents, and the five weeks after them."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.netns.home import DAY, HOUR, Home, guide_home

pytestmark = [pytest.mark.netns, pytest.mark.named, pytest.mark.usefixtures("networks_work")]

FULL_DAY = 4

ALERTS = [
    (FULL_DAY, "backup failed on server."),
    (5, "backup recovered."),
    (9, "laptop-backup is overdue on laptop."),
    (10, "laptop-backup recovered."),
]

PINGS = [(day, "fail" if day == FULL_DAY else "") for day in range(1, 11)]

MANUAL_RUNS = 130


def night(home: Home, day: int) -> None:
    home.scheduled_run("backup", home.at(day, "03:00"))


def noon_without_laptop(home: Home, day: int) -> None:
    home.pass_time(home.at(day, "12:00") - 1)
    home.pass_time(home.at(day, "16:00"))
    assert home.clock.is_asleep("nas")


def live_ten_days(home: Home) -> None:
    """On day 2, the lid is closed for two hours during the laptop's backup, and from the evening until day 10. In the
    night of day 4, the disk of the NAS is full."""
    night(home, 1)
    home.scheduled_run("laptop-backup", home.at(1, "12:00"))
    night(home, 2)
    with home.one_run("laptop-backup"), home.condition("busy"):
        home.reach_tick(home.at(2, "12:00"))
        home.wait(lambda: "running" in home.statuses("laptop-backup"), "the laptop's backup starts")
        home.close_lid()
        home.let_nas_sleep()
        home.pass_time(home.at(2, "14:00"))
        home.open_lid()
    home.let_nas_sleep()
    home.pass_time(home.at(2, "22:00"))
    home.close_lid()
    for day in range(3, 10):
        if day == FULL_DAY:
            with home.condition("full"):
                night(home, day)
        else:
            night(home, day)
        noon_without_laptop(home, day)
    night(home, 10)
    home.pass_time(home.at(10, "08:00"))
    with home.one_run("laptop-backup"):
        home.open_lid()
    home.let_nas_sleep()


def messages(home: Home) -> list[tuple[int, str]]:
    """The day and the text of each message to the phone."""
    return [(day, one.body.decode()) for day, one in home.received if one.path.startswith("/topic")]


def alerts(home: Home) -> list[tuple[int, str]]:
    return [(day, text.partition("\n")[0]) for day, text in messages(home)]


def pings(home: Home) -> list[tuple[int, str]]:
    """The day of each ping, and what follows the URL of the check."""
    return [
        (day, "/".join(urlsplit(one.path).path.split("/")[3:])) for day, one in home.received if "/ping/" in one.path
    ]


def opened_links(home: Home) -> list[str]:
    """Where the link of each alert leads on the phone: to `its run`, or to another page."""
    found = []
    for _, text in messages(home):
        [link] = re.findall(r"https://\S+/ui/\S+", text)
        shown = home.phone.open(link)
        is_run = shown.path == urlsplit(link).path and shown.path.startswith("/ui/runs/")
        found.append(f"{shown.status}" if shown.status != 200 else "its run" if is_run else shown.path)
    return found


def test_the_owner_gets_the_right_alerts_whose_links_work_for_weeks(tmp_path: Path) -> None:
    """After the ten days, manual runs push the nights out of the history. Then both jobs are disabled for five weeks,
    in which the owner looks at the phone every fourth day. All findings are compared at the end."""
    backup = "/ui/jobs/backup"
    expected = {
        "alerts": ALERTS,
        "pings": PINGS,
        "nights": ["failed" if day == FULL_DAY else "success" for day in range(1, 11)],
        "the laptop's runs": ["success"] * 3,
        "links on day 10": ["its run"] * 4,
        "links after the manual runs": ["its run", backup, "its run", "its run"],
        "the phone": ["/ui/"] * 9,
        "links after five weeks": [backup, backup, "its run", "its run"],  # the laptop's last run
        "histories after five weeks": [["success"], ["success"]],
        "all alerts": ALERTS,
        "what the agents took for a fault": [],
    }
    found: dict[str, object] = {}
    with guide_home(tmp_path) as home:
        live_ten_days(home)
        print(*(f"Day {day}: {text}" for day, text in messages(home)), sep="\n")
        found |= {"alerts": alerts(home), "pings": pings(home), "nights": home.statuses("backup")}
        found["the laptop's runs"] = [one for one in home.statuses("laptop-backup") if one != "skipped"]
        found["links on day 10"] = opened_links(home)

        for _ in range(MANUAL_RUNS):
            with home.one_run("backup"):
                home.call("POST", "/v1/jobs/backup")
        home.let_nas_sleep()
        found["links after the manual runs"] = opened_links(home)

        home.meshcron("disable", "backup")
        home.meshcron("disable", "laptop-backup")
        looks = []
        for _ in range(9):
            home.pass_time(home.clock.now() + 4 * DAY + HOUR)
            looks.append(home.phone.open(home.phone.home_page).path)
        found |= {"the phone": looks, "links after five weeks": opened_links(home), "all alerts": alerts(home)}
        found["histories after five weeks"] = [home.statuses("backup"), home.statuses("laptop-backup")]
        logs = "".join(one.log for one in (home.server, home.nas, home.laptop)).splitlines()
        found["what the agents took for a fault"] = [one for one in logs if "clock" in one or "Traceback" in one]
    assert found == expected
