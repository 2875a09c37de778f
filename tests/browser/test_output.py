"""The output on a run's page: in hidden tabs, with many lines, with progress bars, and while the user scrolls.

CI runs these tests in Chromium. By name, they run in Firefox.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.browser.conftest import link, overview
from tests.browser.live_job import LiveJob, numbered
from tests.browser.tabs import ChromiumTab, FirefoxTab, Tab
from tests.integration.agent.real_agent import RealAgent, wait_for

pytestmark = pytest.mark.browser

IS_FOLLOWING = "document.querySelector('[name=follow]').checked"
IS_CUT = "document.querySelector('.cut')?.checkVisibility() ?? false"
BAR = "".join(f"\rcopying {step:6} of 20000" for step in range(1, 20_001))
"""480 kB of a progress bar."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    running = RealAgent(tmp_path_factory.mktemp("output") / "data")
    running.start()
    yield running
    running.stop()


@pytest.fixture(params=["chromium", pytest.param("firefox", marks=pytest.mark.named)])
def tab(request: pytest.FixtureRequest, agent: RealAgent) -> Iterator[Tab]:
    browser = request.getfixturevalue(request.param)
    if request.param == "firefox":
        browser.open(link(agent.directory))
        yield FirefoxTab(browser)
    else:
        with overview(browser, agent) as page:
            yield ChromiumTab(page)


@pytest.fixture
def job(agent: RealAgent, tmp_path: Path) -> Iterator[LiveJob]:
    with closing(LiveJob(agent, tmp_path, f"job-{len(agent.jobs())}")) as running:
        yield running


def lines(tab: Tab) -> list[tuple[int, str]]:
    """The number and the text of each line on the page."""
    found = tab.evaluate("[...document.querySelectorAll('.log li')].map(li => li.id.slice(1) + ' ' + li.textContent)")
    return [(int(number), text) for number, _, text in (line.partition(" ") for line in found)]


def wait_for_line(tab: Tab, number: int, text: str) -> None:
    expression = f"document.querySelector('#L{number}')?.textContent"
    wait_for(lambda: tab.evaluate(expression) == text, f"line {number} is {text!r}")


def counted(first: int, last: int) -> list[tuple[int, str]]:
    return [(number, str(number)) for number in range(first, last + 1)]


def is_in_view(tab: Tab, number: int) -> bool:
    """Whether the line is drawn at its position. A line that is scrolled out of the box has a position too."""
    expression = """(line => {
        const {top, height} = line.getBoundingClientRect();
        return line.contains(document.elementFromPoint(innerWidth / 2, top + height / 2));
    })"""
    return bool(tab.evaluate(f"{expression}(document.querySelector('#L{number}'))"))


def coloured(tab: Tab, colour: str) -> list[str]:
    return list(tab.evaluate(f"[...document.querySelectorAll('.log .{colour}')].map(span => span.textContent)"))


def finish(tab: Tab, job: LiveJob, agent: RealAgent) -> None:
    """Ends the run, and opens its page."""
    tab.open(f"{agent.url}/ui/jobs")  # the live page would reload itself during a command
    job.close()
    wait_for(lambda: agent.executions(job.name)[0]["status"] == "failed")
    tab.open(job.url)


def test_a_hidden_page_resumes_without_a_lost_or_doubled_line(tab: Tab, job: LiveJob) -> None:
    """The page is opened within a line, and hidden within a character and within a colour sequence."""
    job.print("one\ntw")
    tab.open(job.url)
    job.print(b"o\ngr\xc3")
    wait_for_line(tab, 3, "gr")
    tab.hide()
    job.print(b"\xbcn\nfour \x1b[3")
    tab.show()
    wait_for_line(tab, 4, "four ")
    tab.hide()
    job.print("1mred\x1b[0m\nfive\n")
    tab.show()
    wait_for_line(tab, 5, "five")
    assert lines(tab) == list(enumerate(["one", "two", "grün", "four red", "five"], 1))
    assert coloured(tab, "f1") == ["red"]
    assert not tab.evaluate(IS_CUT)


def test_kill_works_with_ten_runs_in_background_tabs(tab: Tab, agent: RealAgent, tmp_path: Path) -> None:
    """A browser opens only six connections to an agent."""
    with ExitStack() as stack:
        for number in range(11):
            job = stack.enter_context(closing(LiveJob(agent, tmp_path, f"tab-{len(agent.jobs())}")))
            tab.open_beside(job.url)
            job.print(f"run {number}\n")
            wait_for_line(tab, 1, f"run {number}")
        tab.click_and_load("[value=ask-kill]")
        tab.click_and_load("button.danger")
        wait_for(lambda: agent.executions(job.name)[0]["status"] == "killed")


def test_a_live_page_keeps_the_last_5000_lines_with_their_numbers_and_colours(tab: Tab, job: LiveJob) -> None:
    """The colour begins in a line that is dropped."""
    tab.open(job.url)
    tab.fill(".log [type=search]", "39999")
    job.print(f"{numbered(1, 9999)}\x1b[32m{numbered(10_000, 40_000)}")
    wait_for_line(tab, 40_000, "40000")
    assert lines(tab) == counted(35_001, 40_000)
    assert len(coloured(tab, "f2")) == 5000
    assert tab.evaluate(IS_CUT)
    assert tab.evaluate("document.querySelector('.tail').textContent") == "40,000 lines"
    assert tab.evaluate("[...document.querySelectorAll('.log .hit')].map(li => li.id)") == ["L39999"]
    assert tab.evaluate(IS_FOLLOWING)
    assert is_in_view(tab, 40_000)


def test_a_live_page_keeps_only_the_end_of_long_lines(tab: Tab, job: LiveJob) -> None:
    tab.open(job.url)
    job.print(f"{'x' * 9999}\n" * 60 + "end\n")
    wait_for_line(tab, 61, "end")
    assert [number for number, _ in lines(tab)] == list(range(34, 62))
    assert tab.evaluate(IS_CUT)


def test_a_link_and_the_search_reach_every_line_of_a_finished_page(tab: Tab, job: LiveJob, agent: RealAgent) -> None:
    """The browser lays out only the lines near the view."""
    job.print(numbered(1, 6000))
    finish(tab, job, agent)
    assert lines(tab) == counted(1, 6000)
    assert is_in_view(tab, 6000)
    wait_for(
        lambda: not tab.evaluate("document.querySelector('#L3000').checkVisibility({contentVisibilityAuto: true})")
    )
    tab.fill(".log [type=search]", "1234")
    wait_for(lambda: is_in_view(tab, 1234))
    tab.open(f"{agent.url}/ui/jobs")
    tab.open(f"{job.url}#L300")
    wait_for(lambda: is_in_view(tab, 300))


def test_a_long_progress_bar_shows_its_last_step_and_then_its_error(tab: Tab, job: LiveJob, agent: RealAgent) -> None:
    job.print(BAR)
    tab.open(job.url)
    assert lines(tab) == [(1, "copying  20000 of 20000")]
    job.print(f"{BAR}\rverifying\r")
    wait_for_line(tab, 1, "verifying")
    job.print("checked: error: disk full\ncleaning up\n")
    wait_for_line(tab, 2, "cleaning up")
    expected = [(1, "checked: error: disk full"), (2, "cleaning up")]
    assert lines(tab) == expected
    finish(tab, job, agent)
    assert lines(tab) == expected
    assert tab.evaluate("document.querySelector('.log .last').id") == "L1"


@pytest.mark.parametrize("way", ["Home", "PageUp", "search"])
def test_scrolling_ends_follow_and_the_view_stays(tab: Tab, job: LiveJob, way: str) -> None:
    job.print(numbered(1, 600))
    tab.open(job.url)
    job.print("601\n")
    wait_for_line(tab, 601, "601")
    assert tab.evaluate(IS_FOLLOWING)
    if way == "search":
        tab.fill(".log [type=search]", "123")
    else:
        tab.press(".log pre", way)
    line_in_view = {"Home": 1, "PageUp": 575, "search": 123}[way]
    wait_for(lambda: is_in_view(tab, line_in_view) and not tab.evaluate(IS_FOLLOWING))

    job.print(numbered(602, 6000))
    wait_for_line(tab, 6000, "6000")
    assert is_in_view(tab, line_in_view)

    tab.click("[name=follow]")
    job.print("6001\n")
    wait_for_line(tab, 6001, "6001")
    assert is_in_view(tab, 6001)
    assert tab.evaluate(IS_FOLLOWING)
