"""docs/lab.md works as it is written, with a server and 18 PCs that find each other by mDNS."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.netns.lab import Lab, guide_lab
from tests.netns.machines import Machine

pytestmark = [pytest.mark.netns, pytest.mark.named, pytest.mark.usefixtures("networks_work")]


def names(pcs: Sequence[Machine]) -> list[str]:
    return sorted(pc.name for pc in pcs)


def on(lab: Lab) -> list[Machine]:
    return [pc for pc in lab.pcs if pc.running]


def wait_for_successes(lab: Lab, job: str, count: int) -> None:
    lab.wait(lambda: sum(one["success"] for one in lab.server.executions(job)) >= count, f"{count} successes of {job}")


def lacking(lab: Lab, package: str) -> tuple[list[str], list[str]]:
    """The PCs in the guide's two lists: those that wait for an update, and those with a problem."""
    waiting, problems = (
        sorted(set(re.findall(r"\bpc\d\d\b", lab.run(lab.command(option).replace("gimp", package)))))
        for option in ("--status waiting", "--problems")
    )
    return waiting, problems


def update(lab: Lab, package: str, day: int) -> None:
    """Add the guide's update, and let its time come."""
    lab.run(lab.command("add install-gimp").replace("gimp", package))
    lab.go_to(day, "17:59:58")


def first_day(lab: Lab) -> None:
    """Six PCs lose power before the update. The others get it, and are shut down by the job."""
    lab.power_on(lab.pcs)
    lab.power_on([lab.server])
    lab.expect_members()
    lab.go_to(1, "16:00")
    for start in ("notify add", "notify test", "add power-off"):
        lab.run(lab.command(start))
    assert len(lab.messages()) == 1
    early, late = lab.pcs[:6], lab.pcs[6:]
    lab.cut_power(early)
    lab.expect_members()
    update(lab, "gimp", 1)
    wait_for_successes(lab, "install-gimp", len(late))
    assert (lab.installed("gimp"), lacking(lab, "gimp")) == (dict.fromkeys(names(late), 1), (names(early), []))
    lab.go_to(1, "20:59:58")
    wait_for_successes(lab, "power-off", len(late))
    lab.shut_down(late)
    lab.expect_members()
    lab.go_to(1, "21:30")


def second_day(lab: Lab) -> None:
    """pc01 is re-imaged before it has the update, and pc07 after. pc06 stays off. In the evening all other PCs lose
    power at once, and in the night the server does too."""
    pc01, pc06, pc07 = lab.pcs[0], lab.pcs[5], lab.pcs[6]
    lab.go_to(2, "08:00")
    lab.reimage([pc01, pc07])
    lab.power_on([pc for pc in lab.pcs if pc is not pc06])
    lab.expect_members()
    wait_for_successes(lab, "install-gimp", 17)
    assert lab.installed("gimp") == {pc.name: 1 for pc in on(lab) if pc is not pc07}
    assert lacking(lab, "gimp") == (["pc06"], [])
    lab.run(lab.command("--on pc07"))
    lab.go_to(2, "19:00")
    lab.cut_power(on(lab))
    lab.expect_members()
    for time_of_day in ("20:59:59", "21:05", "23:00"):
        lab.go_to(2, time_of_day)
    lab.cut_power([lab.server])


def third_morning(lab: Lab) -> None:
    lab.go_to(3, "08:00")
    lab.power_on(lab.pcs)
    lab.power_on([lab.server])
    lab.expect_members()
    wait_for_successes(lab, "install-gimp", 19)
    lab.go_to(3, "12:00")
    assert (lab.installed("gimp"), lacking(lab, "gimp")) == (dict.fromkeys(names(lab.pcs), 1), ([], []))
    assert lab.shutdowns() == names(lab.pcs[6:])


def an_update_fails_on_one_pc(lab: Lab) -> None:
    broken = lab.pcs[2]
    (lab.disk(broken) / "broken").touch()
    update(lab, "inkscape", 3)
    wait_for_successes(lab, "install-inkscape", 17)
    lab.wait(lambda: lab.messages()[1:], "an alert")
    lab.go_to(3, "19:00")
    assert lacking(lab, "inkscape") == ([], [broken.name])
    (lab.disk(broken) / "broken").unlink()


def one_pc_never_boots_again(lab: Lab) -> None:
    lab.cut_power(lab.pcs[:1])
    lab.expect_members()
    update(lab, "krita", 4)
    wait_for_successes(lab, "install-krita", 17)
    before = lab.messages()
    lab.go_to(34, "16:00")
    assert (lacking(lab, "krita"), lab.messages()) == ((["pc01"], []), before)
    lab.go_to(34, "19:30")
    lab.wait(lambda: lab.messages() != before, "an alert")
    lab.go_to(37, "12:00")
    assert lacking(lab, "krita") == ([], ["pc01"])


def pcs_are_retired(lab: Lab) -> None:
    """Two PCs are removed by name, and the one that never boots by `forget_after`."""
    lab.cut_power(lab.pcs[-2:])
    lab.expect_members()
    lab.run(lab.command("members rm"))
    lab.expect_members(without=lab.pcs[-2:])
    lab.go_to(95, "12:00")
    lab.expect_members(without=[lab.pcs[0], *lab.pcs[-2:]])


def test_each_pc_gets_an_update_once_and_only_a_broken_pc_causes_an_alert(tmp_path: Path) -> None:
    with guide_lab(tmp_path) as lab:
        for period in (first_day, second_day, third_morning):
            period(lab)
            assert lab.messages()[1:] == [], period.__name__
        an_update_fails_on_one_pc(lab)
        assert lab.messages()[1:] == ["install-inkscape failed on pc03."]
        one_pc_never_boots_again(lab)
        pcs_are_retired(lab)
        assert lab.messages()[2:] == ["install-krita did not run on pc01."]
        assert [one.name for one in (lab.server, *lab.pcs) if "Traceback" in one.log] == []
