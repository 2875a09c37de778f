"""A page is current, or says that it is not: when its agent stops, while the user works in it, and during a run.

CI runs these tests in Chromium. By name, they run in Firefox.
"""

from __future__ import annotations

import json
import signal
import time
from contextlib import ExitStack, closing, contextmanager

import pytest

from tests.browser.chromium import Chromium
from tests.browser.conftest import WAIT_MS, link
from tests.browser.live_job import LiveJob, numbered
from tests.integration.agent.real_agent import RealAgent, until_there, wait_for
from tests.integration.mesh.real_cluster import RealCluster, three_voters

pytestmark = pytest.mark.browser

NOTICE_SECONDS = 60
"""How long a test waits for the notice of a page. The timed test has the bound that the manual promises."""


@pytest.fixture(params=["chromium", pytest.param("firefox", marks=pytest.mark.named)])
def browser(request):
    program = request.getfixturevalue(request.param)
    if request.param == "firefox":
        yield program
        return
    with closing(program.new_context()) as context:
        context.set_default_timeout(WAIT_MS)
        tabs = Chromium(context)
        tabs.new_tab("about:blank")
        yield tabs


@pytest.fixture
def agent(tmp_path):
    running = RealAgent(tmp_path / "data")
    running.start()
    yield running
    running.kill()


@pytest.fixture
def pair(tmp_path):
    """A voter, and a machine whose restart costs no election."""
    with closing(RealCluster(tmp_path, ["db1", "web1"])) as cluster:
        cluster.start(voters=1)
        yield cluster


def shows(browser, selector, text=""):
    """Whether the element is visible and has this text. False while the page is being replaced."""
    expression = f"[...document.querySelectorAll({json.dumps(selector)})]"
    condition = f"{expression}.some(found => found.checkVisibility() && found.innerText.includes({json.dumps(text)}))"
    return browser.holds(condition)


def wait_to_see(browser, selector, text=""):
    wait_for(lambda: shows(browser, selector, text), f"{text!r} in {selector}", NOTICE_SECONDS)


def wait_for_output(browser, lines):
    shown = "[...document.querySelectorAll('.log li')].map(li => li.textContent).join()"
    wait_for(lambda: browser.holds(f"{shown} === {json.dumps(','.join(lines))}"), f"the output {lines}", NOTICE_SECONDS)


def select(browser, selector):
    browser.evaluate("getSelection().selectAllChildren(document.querySelector(arguments[0]))", selector)


def fail(agent, *names):
    for name in names:
        agent.add(name, "echo error: refused; exit 1")
        agent.call("POST", f"/v1/jobs/{name}/run?wait=20")


def restart(agent, port):
    agent.start("--http", f"127.0.0.1:{port}")


def port_of(agent):
    return agent.url.rpartition(":")[2]


def wait_for_notice(browser):
    """The notice is at the top of the window, also after scrolling."""
    wait_to_see(browser, ".no-contact", "This page is out of date. No response since")
    assert browser.evaluate("document.title") == "Out of date: Overview · meshcron"
    assert not shows(browser, "footer", "Live")
    browser.evaluate("scrollTo(0, document.body.scrollHeight)")
    assert 0 <= browser.evaluate("document.querySelector('.no-contact').getBoundingClientRect().top") < 200


def wait_for_contact(browser):
    wait_to_see(browser, "footer", "Live")
    assert (shows(browser, ".no-contact"), browser.evaluate("document.title")) == (False, "Overview · meshcron")


def test_a_page_says_that_it_is_out_of_date_until_its_stopped_agent_is_back(browser, agent):
    agent.add("backup")
    browser.open(link(agent.directory))
    wait_for_contact(browser)
    port = port_of(agent)
    agent.stop()
    wait_for_notice(browser)
    restart(agent, port)
    wait_for_contact(browser)
    fail(agent, "purge")
    wait_to_see(browser, "h1", "A job needs attention.")


@contextmanager
def frozen(browser, agent):
    """Freezes the agent right after a response, while the page's event stream is open. That is noticed last."""
    browser.open(link(agent.directory))
    wait_for_contact(browser)
    agent.add("backup")
    wait_to_see(browser, ".health", "1 job")
    agent.add("purge")  # the first job has made the page load again
    wait_to_see(browser, ".health", "2 jobs")
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


def test_a_page_says_that_it_is_out_of_date_while_its_agent_is_frozen(browser, agent):
    """Requests hang instead of failing."""
    with frozen(browser, agent):
        wait_for_notice(browser)
    wait_for_contact(browser)


@pytest.mark.named
@pytest.mark.timed
def test_the_notice_about_a_frozen_agent_takes_at_most_30_s(browser, agent):
    with frozen(browser, agent):
        began = time.monotonic()
        wait_to_see(browser, ".no-contact")
        assert time.monotonic() - began < 30


def test_an_unfolded_group_updates_and_a_selection_holds_only_its_own_part(browser, agent):
    fail(agent, "a1", "a2", "a3")
    browser.open(link(agent.directory))
    browser.click(".need summary")
    fail(agent, "a4")
    wait_to_see(browser, ".need details[open]", "a4")

    select(browser, ".need pre")
    fail(agent, "a5")
    agent.call("POST", "/v1/pause")
    wait_to_see(browser, ".banner.paused")
    wait_to_see(browser, ".tiles .act b", "5")
    wait_to_see(browser, ".toast", "out of date")
    assert (shows(browser, ".held", "4 jobs failed"), shows(browser, "footer", "Live")) == (True, False)
    assert browser.evaluate("getSelection().toString()") == "error: refused"

    browser.evaluate("getSelection().removeAllRanges()")
    wait_to_see(browser, ".need details[open]", "a5")
    wait_to_see(browser, "footer", "Live")
    assert not shows(browser, ".toast")


def test_a_selected_headline_does_not_hide_the_loss_of_the_majority(browser, tmp_path):
    with three_voters(tmp_path) as cluster:
        cluster.leader.add("backup")
        survivor, *others = *cluster.followers, cluster.leader
        browser.open(link(survivor.directory))
        wait_to_see(browser, "h1", "Nothing needs attention.")
        select(browser, "main")
        for other in others:
            other.kill()
        wait_to_see(browser, "h1", "No new runs can start.")


def test_an_open_menu_keeps_its_input_and_focus_while_the_headline_changes(browser, agent):
    agent.add("backup", "exit 1")
    browser.open(f"{link(agent.directory)}jobs/backup")
    browser.click(".actions > summary")
    browser.click(".actions .menu > summary")
    browser.fill(".actions textarea", "DRY_RUN=1")
    agent.call("POST", "/v1/jobs/backup/run?wait=20")
    wait_to_see(browser, "[data-part=title]", "exit code 1")
    assert browser.evaluate("document.activeElement.checkVisibility() && document.activeElement.value") == "DRY_RUN=1"


def test_a_page_gains_the_parts_that_it_lacked(browser, agent):
    browser.open(link(agent.directory))
    agent.add("backup", schedule="@every 2h")
    wait_to_see(browser, "aside", "backup")


def test_the_list_of_calendars_updates(browser, agent):
    browser.open(f"{link(agent.directory)}calendars")
    agent.call("PUT", "/v1/calendars/holidays", {"text": "2040-12-24"})
    wait_to_see(browser, ".calendars", "holidays")


def test_a_form_that_was_sent_to_a_stopped_agent_has_its_input_when_it_is_opened_again(browser, agent):
    browser.open(f"{link(agent.directory)}jobs")
    browser.click_and_load("//a[normalize-space()='New job']")
    fields = {"name": "backup", "schedule": "0 3 * * *", "command": "echo saved"}
    for name, text in fields.items():
        browser.fill(f".editor [name={name}]", text)
    url, port = agent.url, port_of(agent)
    agent.stop()
    browser.evaluate("void setTimeout(() => document.querySelector('.editor button.main').click())")
    wait_for(lambda: browser.holds("!document.querySelector('.editor')"), "the browser's error page")
    restart(agent, port)
    browser.open(f"{url}/ui/jobs")
    browser.click_and_load("//a[normalize-space()='New job']")
    assert {name: browser.value(f".editor [name={name}]") for name in fields} == fields

    browser.click_and_load(".editor button.main")
    assert agent.jobs() == ["backup"]
    browser.click_and_load("//a[normalize-space()='New job']")
    assert browser.value(".editor [name=name]") == ""


def test_follow_has_the_whole_output_after_a_restart_of_the_jobs_agent(browser, pair, tmp_path):
    serving, running = pair.leader, pair.followers[0]
    back, end = tmp_path / "back", tmp_path / "end"
    command = f"seq 5; {until_there(back)}; seq 6 40; {until_there(end)}; seq 41 45"
    serving.add("backup", command, tags={"meshcron.host": running.name})
    browser.open(f"{link(serving.directory)}jobs/backup")
    browser.click_and_load("//button[normalize-space()='Run now']")
    wait_for_output(browser, numbered(1, 5).split())
    running.stop()
    wait_to_see(browser, ".interrupted", "The output is out of date")
    wait_for_output(browser, numbered(1, 5).split())
    back.touch()
    running.start()
    wait_for_output(browser, numbered(1, 40).split())
    assert not shows(browser, ".interrupted")
    end.touch()
    wait_to_see(browser, ".lead", "Succeeded")
    wait_for_output(browser, numbered(1, 45).split())


def test_follow_continues_after_a_restart_of_the_serving_agent(browser, agent, tmp_path):
    with closing(LiveJob(agent, tmp_path, "backup")) as job:
        browser.open(link(agent.directory))
        browser.open(job.url)
        job.print("one\ntw")
        wait_for_output(browser, ["one", "tw"])
        port = port_of(agent)
        agent.kill()
        restart(agent, port)
        job.print("o\nthree\n")
        wait_for_output(browser, ["one", "two", "three"])


def test_the_output_follows_a_retry(browser, agent, tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    attempts = f"echo trying; {until_there(first)}; echo error: refused; exit 1", f"echo again; {until_there(second)}"
    agent.add("backup", f"if ! test -e {first}; then {attempts[0]}; fi; {attempts[1]}; echo saved", retries=1)
    browser.open(f"{link(agent.directory)}jobs/backup")
    browser.click_and_load("//button[normalize-space()='Run now']")
    wait_for_output(browser, ["trying"])
    first.touch()
    wait_for_output(browser, ["again"])
    second.touch()
    wait_to_see(browser, ".lead", "Succeeded")
    wait_to_see(browser, ".log:not([data-follow])", "attempt 2")
    wait_for_output(browser, ["again", "saved"])

    browser.click_and_load(".lanes a")
    wait_for_output(browser, ["trying", "error: refused"])
    assert shows(browser, ".log h2", "attempt 1")


def test_the_output_follows_a_rollout(browser, pair, tmp_path):
    command = f"echo $MESHCRON_AGENT; until test -e {tmp_path}/$MESHCRON_AGENT.done; do sleep 0.05; done; echo done"
    pair.leader.add("upgrade", command, max_parallel=1)
    browser.open(f"{link(pair.leader.directory)}jobs/upgrade")
    browser.click_and_load("//button[normalize-space()='Run now']")
    for name in (pair.followers[0].name, pair.leader.name):
        wait_for_output(browser, [name])
        wait_to_see(browser, ".log h2", name)
        (tmp_path / f"{name}.done").touch()
    wait_to_see(browser, ".lead", "Succeeded")
    wait_to_see(browser, ".log:not([data-follow])", "done")


def test_a_run_can_be_killed_while_four_live_runs_are_visible(browser, agent, tmp_path):
    """A browser opens only six connections to an agent."""
    browser.open(link(agent.directory))
    browser.open("about:blank")
    with ExitStack() as stack:
        for number in range(4):
            job = stack.enter_context(closing(LiveJob(agent, tmp_path, f"job-{number}")))
            browser.new_window(job.url)
            job.print(f"run {number}\n")
            wait_for_output(browser, [f"run {number}"])
        browser.click_and_load("[value=ask-kill]")
        browser.click_and_load("button.danger")
        wait_to_see(browser, ".lead", "Killed")
