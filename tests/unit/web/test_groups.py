"""Jobs that failed with the same error share one card, whose buttons act on all of them."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, INDEFINITE_US, PAUSED_BY_FAILURES
from meshcron.domain.model import MONITOR, Status
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import MISSED
from meshcron.domain.run_variables import LOGICAL_TIME
from meshcron.errors import OutcomeUnknown
from meshcron.formats.pending import Join, ParentRun
from meshcron.service.actions.groups import NEWER, RUNNING
from meshcron.text.times import instant_text
from meshcron.web import group_actions
from meshcron.web.pages import overview
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import EVIL, page, text, words

REFUSED = "connection to db1 refused"
OTHER_MACHINE = {"node_id": "node-2", "agent": "agent2"}


def fail(cluster, names, error=REFUSED, **more):
    for name in names:
        uid = (cluster.views.get(name) or cluster.add_job(name)).uid
        record = {"run_id": f"{uid}-0-{cluster.index}", "scheduled_wall_us": NOW_US - DAY_US + cluster.index}
        cluster.add_execution(name, Status.FAILED, exit_code=1, output_tail=f"{error}\n{name} ends\n", **record | more)


def form_of(html):
    """The hidden fields of the first form that lists runs."""
    form = next(one for one in html.split("<form") if 'name="runs"' in one).partition("</form>")[0]
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form))


def submit(browser, html, **fields):
    """The next page; "" for a redirect."""
    return browser.post("/ui/", **form_of(html) | fields).body.decode()


def report(html):
    """The headline, and the jobs that were left out by reason."""
    reasons = re.findall(r"Left out \((.*)\): (.*)", html)
    return re.search("<h1>(.*)</h1>", html)[1], {why: text(names).replace(" ,", "") for why, names in reasons}


def health(browser):
    found = browser.get("/v1/stats/health").json
    return ["".join(one["jobs"]) for one in found["groups"]], "".join(one["name"] for one in found["ungrouped"])


def started(cluster):
    return [one.name for one, _ in cluster.commands]


def test_the_overview_groups_before_it_cuts_to_ten_cards(admin, cluster):
    fail(cluster, "nopqrstuvwxy", "no explanation")
    fail(cluster, "z", "no space left on device")
    fail(cluster, "abcdefghijklm")
    cards = [text(one) for one in re.findall(r'(?s)<li class="need">(.*?)</li>', page(admin, "/ui/"))]
    assert cards[0].startswith(f"13 jobs failed: {REFUSED} exit 1 · Latest: m,")
    assert ([one[0] for one in cards[1:-1]], cards[-1]) == (list("zyxwvutsr"), "4 more")
    found = admin.get("/v1/stats/health").json
    assert found["groups"] == [{"status": "failed", "exit_code": 1, "error": REFUSED, "jobs": list("abcdefghijklm")}]
    assert ([one["name"] for one in found["urgent"]], health(admin)[1]) == (list("abcdefghij"), "nopqrstuvw")


def test_a_group_hides_no_other_error_of_a_job(admin, cluster):
    fail(cluster, "defg", "no space left on device", **OTHER_MACHINE)
    fail(cluster, "c", **OTHER_MACHINE)
    fail(cluster, "abcd")
    assert health(admin) == (["abc", "efg"], "d")
    fail(cluster, "a", "permission denied")
    assert health(admin) == (["efg"], "abcd")


def test_a_failure_is_read_once_after_it_has_reached_the_disk(admin, cluster):
    fail(cluster, "abc")
    row, cluster.disk_lags = cluster.rows.pop(), 1
    assert health(admin) == ([], "abc")
    cluster.rows.append(row)
    cluster.disk_lags = 0
    assert health(admin) == (["abc"], "")
    cluster.run_executions = None
    cluster.add_job("other")
    assert health(admin) == (["abc"], "")


@pytest.mark.parametrize("role", ["viewer", "operator", "editor", "admin"])
def test_every_role_sees_the_error_as_text_and_only_a_viewer_cannot_act(visit, admin, cluster, role):
    fail(cluster, "abc", f"error: {EVIL}")
    browser, may = visit().sign_in(role), role != "viewer"
    html, form = page(browser, "/ui/"), form_of(page(admin, "/ui/"))
    assert (EVIL in html, "error: &lt;script&gt;" in html, "Acknowledge all" in html) == (False, True, may)
    assert health(browser) == (["abc"], "")
    del form["form_key"]
    statuses = [browser.send("/ui/", do=do, **form).status for do in ("run_all", "acknowledge_all")]
    assert (statuses, len(cluster.commands)) == (([200, 303], 3) if may else ([403, 403], 0))


def test_acknowledge_all_leaves_newer_failures_visible(admin, cluster):
    fail(cluster, "abcde")
    shown = page(admin, "/ui/")
    fail(cluster, "a")
    fail(cluster, "b", **OTHER_MACHINE)
    for _ in range(2):
        assert report(submit(admin, shown, do="acknowledge_all")) == ("Acknowledged 3 of 5 jobs", {NEWER: "a b"})
        assert (health(admin), len(cluster.commands)) == (([], "ab"), 3)


def test_run_all_again_names_what_it_leaves_out_and_starts_only_the_listed_runs(admin, cluster):
    cluster.add_job("monitor", executor=MONITOR)
    cluster.add_job("c", paused_until=INDEFINITE_US, paused_by=f"{PAUSED_BY_FAILURES}3 failed runs in a row")
    fail(cluster, ["a", "b", "c", "disabled", "missed", "monitor", "recovered", "running", "waiting"])
    fail(cluster, ["dry"], trigger="manual", env={"DRY_RUN": "1"})
    cluster.add_execution("missed", Status.SKIPPED, reason=MISSED)
    shown = page(admin, "/ui/")
    assert "Also missed a run (1) missed Paused after failures (1) c" in words(shown)
    fail(cluster, "a")
    cluster.add_job("disabled", disabled=True)
    cluster.add_execution("recovered")
    cluster.add_execution("running", Status.RUNNING)
    cluster.add_waiting("waiting", "1-m1")
    question = submit(admin, shown, do="run_all")
    reasons = {
        "disabled or deleted": "disabled",
        "started manually with variables": "dry",
        "a later run exists, so a repeat would be a backfill": "missed",
        "a monitor, which runs outside the cluster": "monitor",
        "no longer failing": "recovered",
        RUNNING: "running waiting",
    }
    assert (report(question), started(cluster)) == (("Run 3 jobs again?", reasons), [])
    fail(cluster, "b")
    assert (report(submit(admin, question)), started(cluster)) == (("Started 2 of 3 jobs", {NEWER: "b"}), ["a", "c"])


def test_run_all_again_does_not_take_the_variables_of_meshcron_for_those_of_a_user(admin, cluster):
    fail(cluster, "ab", env={"MESHCRON_LOGICAL_TIME": "2030-01-01T00:00:00+00:00"})
    fail(cluster, "c", trigger="parent", env={"MESHCRON_PARENT": "other", "MESHCRON_PARENT_RUN": "9-m1"})
    question = submit(admin, page(admin, "/ui/"), do="run_all")
    assert report(question) == ("Run 3 jobs again?", {})
    submit(admin, question)
    assert started(cluster) == ["a", "b", "c"]


def test_run_all_again_leaves_out_a_job_that_a_user_has_paused(admin, cluster):
    cluster.add_job("expired", paused_until=NOW_US - DAY_US, paused_by="anna")
    cluster.add_job("for-good", paused_until=INDEFINITE_US, paused_by="anna")
    cluster.add_job("for-a-day", paused_until=NOW_US + DAY_US, paused_by="anna")
    cluster.add_job("child", parent_jobs=("expired",), paused_until=INDEFINITE_US, paused_by="anna")
    fail(cluster, ["child", "expired", "for-a-day", "for-good", "meanwhile"])
    cluster.views["expired"] = replace(cluster.views["expired"], dependents=("child",))
    question = submit(admin, page(admin, "/ui/"), do="run_all")
    assert report(question) == ("Run 2 jobs again?", {"paused by a user": "child for-a-day for-good"})
    cluster.add_job("meanwhile", paused_until=INDEFINITE_US, paused_by="anna")
    assert report(submit(admin, question)) == ("Started 1 of 2 jobs", {"paused by a user": "meanwhile"})
    assert started(cluster) == ["expired"]


def test_a_descendant_is_left_out_only_if_the_chosen_jobs_will_trigger_it(admin, cluster):
    jobs = {
        "root": {},
        "other": {},
        "middle": {"parent_jobs": ("root",)},
        "off": {"parent_jobs": ("root",), "disabled": True},
        "grandchild": {"parent_jobs": ("middle",)},
        "always": {"parent_jobs": ("root",), "when": "always"},
        "half-triggered": {"parent_jobs": ("root", "other")},
        "both": {"parent_jobs": ("root", "other")},
        "cleanup": {"parent_jobs": ("root",), "when": "failure"},
        "cut-off": {"parent_jobs": ("off",)},
    }
    uids = {name: cluster.add_job(name, **fields).uid for name, fields in jobs.items()}
    fail(cluster, sorted(jobs.keys() - {"other", "middle", "off"}))
    for name in jobs:
        children = tuple(one for one, fields in jobs.items() if name in fields.get("parent_jobs", ()))
        cluster.views[name] = replace(cluster.views[name], dependents=children)
    cluster.joins[uids["half-triggered"]] = Join(uids["half-triggered"], ("other",))
    question = submit(admin, page(admin, "/ui/"), do="run_all")
    assert report(question)[1] == {"triggered by the success of a parent job": "always grandchild half-triggered"}
    assert (submit(admin, question), started(cluster)) == ("", ["both", "cleanup", "cut-off", "root"])


@pytest.mark.parametrize(("ended_us", "jobs"), [(NOW_US - 2 * DAY_US, ["child", "root"]), (NOW_US - 1, ["root"])])
def test_a_child_is_started_if_the_result_of_its_other_parent_precedes_a_failure(admin, cluster, ended_us, jobs):
    cluster.add_job("root")
    other, child = cluster.add_job("other"), cluster.add_job("child", parent_jobs=("root", "other"))
    fail(cluster, ["other"], "another error", env={LOGICAL_TIME: instant_text(NOW_US - DAY_US)})
    fail(cluster, ["root", "child", "third"])
    cluster.views["root"] = replace(cluster.views["root"], dependents=("child",))
    result = ParentRun(other.uid, "", ended_us, ended_us, "schedule", until_wall_us=NOW_US + DAY_US)
    cluster.joins[child.uid] = Join(child.uid, (), runs=(result,))
    submit(admin, submit(admin, page(admin, "/ui/"), do="run_all"))
    assert started(cluster) == [*jobs, "third"]


def test_unconfirmed_starts_are_reported_and_a_second_submit_has_the_same_idempotency_keys(admin, cluster):
    fail(cluster, "abc")
    question, cluster.fails = submit(admin, page(admin, "/ui/"), do="run_all"), OutcomeUnknown("it may take effect")
    for _ in range(2):
        assert report(submit(admin, question)) == ("Started 0 of 3 jobs", {"it may take effect": "a b c"})
    cluster.index += 1
    submit(admin, submit(admin, page(admin, "/ui/"), do="run_all"))
    keys = [key for _, key in cluster.commands]
    assert (keys[:3], len(set(keys))) == (keys[3:6], 6)


@pytest.mark.parametrize(("do", "verb"), [("acknowledge_all", "Acknowledged"), ("run_all", "Started")])
def test_a_large_group_is_handled_in_parts(admin, cluster, monkeypatch, do, verb):
    monkeypatch.setattr(overview, "RUNS_MAX", 3)
    monkeypatch.setattr(group_actions, "WRITES_MAX", 2)
    propose = cluster.propose

    async def slowly(command, key):
        cluster.monotonic_seconds += group_actions.WORK_SECONDS
        return await propose(command, key)

    cluster.propose = slowly
    fail(cluster, "abcd")
    assert "Run 3 again Acknowledge 3" in words(page(admin, "/ui/"))
    part = submit(admin, page(admin, "/ui/"), do=do)
    part = submit(admin, part) if do == "run_all" else part
    assert (report(part), "Continue with 1 job" in part) == ((f"{verb} 2 of 3 jobs", {}), True)
    assert (submit(admin, part), health(admin)) == ("", ([], "a"))


@pytest.mark.parametrize("fields", [{"runs": ""}, {"runs": "1-m1 " * 2001}, {"index": "x"}, {"index": "9" * 5000}])
def test_a_damaged_form_changes_nothing(admin, cluster, fields):
    fail(cluster, "abc")
    response = admin.post("/ui/", do="acknowledge_all", **form_of(page(admin, "/ui/")) | fields)
    assert (response.status, cluster.commands) == (400, [])


def test_run_all_again_says_that_a_job_stays_paused_after_its_failures(admin, cluster):
    cluster.add_job("b", paused_until=INDEFINITE_US, paused_by=f"{PAUSED_BY_FAILURES}3")
    fail(cluster, "abc")
    items = re.findall(r"(?s)<li>\s*<b>(.*?)</li>", submit(admin, page(admin, "/ui/"), do="run_all"))
    assert [(one[0], "stays paused" in one) for one in items] == [("a", False), ("b", True), ("c", False)]


def test_run_all_again_names_the_paused_tags_that_a_job_can_use(admin, cluster):
    cluster.add_job("b", tags={"role": "db"})
    fail(cluster, "abc")
    pauses = Paused("role=web"), Paused("role=mail"), Paused("meshcron.os=linux", until_wall_us=NOW_US - DAY_US)
    cluster.paused_parts = {one.tag: one for one in pauses}
    items = re.findall(r"(?s)<li>\s*<b>(.*?)</li>", submit(admin, page(admin, "/ui/"), do="run_all"))
    assert [re.findall(r"paused machines: (.*?)\)", one) for one in items] == [["role=web"], [], ["role=web"]]


FAILING = "/ui/jobs?status=failed"


def listed_errors(html):
    """The errors of each listed job, in the order of the list."""
    rows = re.split('<td class="name">', html.partition("</table>")[0])[1:]
    return [(text(row).split()[0], re.findall("<pre>(.*?)</pre>", row)) for row in rows]


def select(browser, html, do, *names, url=FAILING):
    """Presses a button of the bulk bar."""
    fields = re.findall(r'type="hidden" name="(form_key|index|run:\w+)" value="([^"]*)"', html)
    return browser.post(url, [*fields, *(("pick", name) for name in names)], do=do)


def confirmation(browser, response):
    return re.search(r'role="status">(.*) \(', page(browser, response.headers["Location"]))[1]


def test_a_job_stays_in_its_group_if_its_machines_print_different_times(admin, cluster):
    fail(cluster, "abc", f"02:00:01 {REFUSED}")
    fail(cluster, "a", f"02:00:02 {REFUSED}", **OTHER_MACHINE)
    assert health(admin) == (["abc"], "")


def test_the_list_of_failing_jobs_shows_each_error_and_the_largest_group_last(admin, cluster):
    fail(cluster, "abcd")
    fail(cluster, "efg", "permission denied")
    fail(cluster, "x", f"error: {EVIL}")
    fail(cluster, "y", "no explanation", reason="exit code 1")
    fail(cluster, "z", "no space left on device", **OTHER_MACHINE)
    fail(cluster, "z")
    html = page(admin, FAILING)
    assert listed_errors(html)[1:] == [
        ("y", ["exit code 1: y ends"]),
        ("z", [REFUSED, "no space left on device"]),
        *((name, ["permission denied"]) for name in "efg"),
        *((name, [REFUSED]) for name in "abcd"),
    ]
    assert (EVIL in html, "<pre>error: &lt;script&gt;" in html) == (False, True)
    assert [name for name, _ in listed_errors(page(admin, f"{FAILING}&sort=name"))] == list("abcdefgxyz")


def test_the_bulk_bar_acts_only_on_the_selected_failures_that_the_list_showed(admin, cluster):
    fail(cluster, "abcde")
    shown = page(admin, FAILING)
    assert (select(admin, shown, "acknowledge_all").status, cluster.commands) == (400, [])
    fail(cluster, "a")
    response = select(admin, shown, "acknowledge_all", "a", "b")
    assert report(response.body.decode()) == ("Acknowledged 1 of 2 jobs", {NEWER: "a"})
    cluster.commands.clear()
    question = select(admin, shown, "run_all", "c", "d").body.decode()
    assert (report(question), started(cluster)) == (("Run 2 jobs again?", {}), [])
    response = admin.post(FAILING, **form_of(question))
    assert (confirmation(admin, response), started(cluster)) == ("Started 2 jobs", ["c", "d"])
    assert response.headers["Location"].startswith(f"{FAILING}&")


def test_a_confirmation_does_not_count_a_job_that_has_recovered_meanwhile(admin, cluster):
    fail(cluster, "abc")
    shown = page(admin, "/ui/")
    cluster.add_execution("a")
    for _ in range(2):
        assert confirmation(admin, admin.post("/ui/", do="acknowledge_all", **form_of(shown))) == "Acknowledged 2 jobs"


@pytest.mark.parametrize("do", ["run_all", "ask", "ask-pause"])
def test_going_back_from_a_question_does_not_show_the_previous_confirmation(admin, cluster, do):
    fail(cluster, "ab")
    shown = page(admin, FAILING)
    url = select(admin, shown, "acknowledge_all", "a").headers["Location"]
    question = select(admin, shown, do, "b", url=url).body.decode()
    assert re.findall(r'href="([^"]*)">Go back', question) == [FAILING]


@pytest.mark.parametrize("query", ["done=sell-1-0", "done=run-1", f"done=run-1-{'9' * 20}", "job=a"])
def test_a_damaged_confirmation_is_not_shown(admin, query):
    assert 'role="status"' not in page(admin, f"/ui/?{query}")


def test_the_bulk_bar_has_the_group_actions_also_while_the_leader_has_another_version(admin, cluster):
    fail(cluster, "a")
    assert 'value="run_all"' in page(admin, FAILING)
    cluster.versions["agent1"] = "0.0.9"
    assert 'value="run_all"' in page(admin, FAILING)
