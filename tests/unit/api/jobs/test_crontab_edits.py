"""meshcron runs a line only while it is commented out and unchanged. Otherwise cron runs what the crontab says."""

import asyncio
import os
import random
import re
import time
from collections import Counter

import click
import pytest

from meshcron import crontab_files
from meshcron.domain.crontab_link import DELETED, RETURNED, link_of
from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime.processes.host import crontabs as reader
from meshcron.service.actions import crontab_edits
from meshcron.service.schema.fields import ITEMS_MAX
from meshcron.text.cron import taken_lines
from meshcron.text.cron.crontab import TAKEN_OVER, ignored_because, read
from tests.unit.api.api_client import Client
from tests.unit.api.jobs.crontab_stage import Stage

TEXT = "DIR=/srv\n# Tidy up\n0 3 * * * tidy\n0 4 * * * report\n"
TIDY, REPORT = "tidy-agent1", "report-agent1"


@pytest.fixture
def empty(admin, cluster, tmp_path, monkeypatch):
    return Stage(admin, cluster, tmp_path, monkeypatch)


@pytest.fixture
def stage(empty):
    empty.take_over(TEXT)
    return empty


def runners(stage):
    """The lines that meshcron runs, and those that cron runs."""
    started = sorted(f"{job.schedule} {job.command}" for job in stage.minute())
    lines = read(stage.text, system=False)
    assert not ignored_because(stage.text, lines)
    return started, sorted(f"{line.schedule} {line.command}" for line in lines if line.kind == "job")


def with_editor(monkeypatch, *edits):
    """Each start of the editor replaces one text. Returns the list of the texts that it was given."""
    given, remaining = [], list(edits)

    def edit(text, **_):
        given.append(text.decode())
        return given[-1].replace(*remaining.pop(0)).encode()

    monkeypatch.setattr(click, "edit", edit)
    return given


@pytest.mark.parametrize(
    ("old", "new", "by_cron", "cause"),
    [
        ("0 3 * * * tidy", "0 5 * * * tidy", ["0 5 * * * tidy"], RETURNED),
        (f"{TAKEN_OVER}0 3", "0 3", ["0 3 * * * tidy"], RETURNED),
        (f"{TAKEN_OVER}0 3 * * * tidy\n", "", [], DELETED),
        (f"{TAKEN_OVER}0 3", "# 0 3", [], DELETED),
        ("report\n", "report\n0 3 * * * tidy\n", ["0 3 * * * tidy"], RETURNED),
    ],
    ids=["edited", "uncommented", "deleted", "commented out", "added again"],
)
def test_cron_runs_what_the_crontab_says_and_the_job_needs_attention(stage, old, new, by_cron, cause):
    stage.edit(old, new)
    assert [runners(stage) for _ in range(2)] == [(["0 4 * * * report"], by_cron)] * 2
    health = stage.admin("GET", f"/v1/jobs/{TIDY}").json["health"]
    assert (stage.jobs[TIDY].paused_by, health["status"], health["needs_attention"]) == (cause, "paused", True)
    assert "meshcron import crontab --user root --take-over" in health["reason"]
    assert f"meshcron rm {TIDY}" in health["reason"]


def test_a_repeated_take_over_applies_only_what_has_changed_in_the_text(stage):
    uid = stage.cluster.views[TIDY].uid
    stage.run("set", TIDY, "--timeout", "1h", "--env", "MORE=1", "--tz", "Asia/Tokyo", "--", "tidy --all")
    stage.run("rename", TIDY, "cleanup")
    stage.run("disable", REPORT)
    stage.edit("DIR=/srv", "DIR=/data")
    stage.edit("0 3", "0 5")
    assert runners(stage) == ([], ["0 5 * * * tidy"])
    assert "2 changed" in stage.take_over()
    job = stage.jobs["cleanup"]
    assert (job.env["DIR"], job.env["MORE"], job.timezone, job.timeout_us) == ("/data", "1", "Asia/Tokyo", 3600 * 10**6)
    assert (runners(stage), stage.cluster.views["cleanup"].uid) == ((["0 5 * * * tidy --all"], []), uid)
    stage.run("rename", "cleanup", "cleanup2")
    assert "cleanup2 was changed in meshcron, and runs: 0 5 * * * tidy --all" in stage.take_over()
    assert runners(stage) == (["0 5 * * * tidy --all"], [])


def test_an_import_without_a_take_over_reports_an_edit_and_changes_nothing(stage):
    stage.edit("0 3", "0 5")
    before = stage.jobs
    assert ("use --take-over" in stage.import_(code=2), stage.jobs) == (True, before)


def test_a_take_over_disables_the_job_of_a_deleted_line_and_only_resume_revives_it(stage):
    assert "1 disabled" in stage.take_over("DIR=/srv\n0 4 * * * report\n")
    assert not stage.admin("GET", f"/v1/jobs/{TIDY}").json["health"]["needs_attention"]
    stage.run("enable", "--all")
    stage.admin("PATCH", f"/v1/jobs/{TIDY}", {"paused_until": None})
    assert runners(stage) == (["0 4 * * * report"], [])
    stage.run("resume", TIDY)
    assert [runners(stage) for _ in range(2)] == [(["0 3 * * * tidy", "0 4 * * * report"], [])] * 2


def test_resume_is_refused_while_cron_has_a_line_that_is_new_since_the_take_over(empty):
    foreign = "#Ansible: sync\n@daily sync\n"
    empty.take_over(f"{foreign}0 3 * * * /v1/tidy\n")
    empty.save(f"{foreign}0 3 * * * /v2/tidy\n")
    empty.minute()
    assert "has a new active line" in empty.run("resume", TIDY, code=2)
    empty.save(foreign)
    empty.run("resume", TIDY)
    assert runners(empty) == (["0 3 * * * /v1/tidy"], ["@daily sync"])
    empty.save("0 3 * * * /v1/tidy\n")
    assert runners(empty) == ([], ["0 3 * * * /v1/tidy"])


def test_a_job_that_is_enabled_before_its_take_over_does_not_run_beside_cron(empty):
    empty.save(TEXT)
    empty.import_()
    empty.run("enable", "--all")
    assert runners(empty) == ([], ["0 3 * * * tidy", "0 4 * * * report"])
    empty.take_over()
    assert runners(empty) == (["0 3 * * * tidy", "0 4 * * * report"], [])


@pytest.mark.parametrize("command", [("disable", TIDY), ("pause", TIDY), ("set", TIDY, "--on", "agent2"), ("rm", TIDY)])
def test_the_agent_warns_instead_of_returning_the_line_of_a_job_that_does_not_follow_it(stage, command):
    stage.run(*command)
    stage.edit("/srv", "/data")
    assert runners(stage)[1] == ["0 4 * * * report"]
    assert f"the line of {TIDY} in the crontab of root stays commented out" in str(stage.watch.warnings)
    stage.edit(f"{TAKEN_OVER}0 3 * * * tidy\n", "")
    stage.minute()
    assert not stage.watch.warnings


@pytest.mark.parametrize("line", ["61 3 * * * tidy", "0 3 * * tidy", "A=1", "0 3 * * * " + "x" * 999, ""])
def test_a_line_that_would_make_cron_ignore_the_file_stays_a_comment(stage, line):
    stage.edit("0 3 * * * tidy", line)
    assert runners(stage) == (["0 4 * * * report"], [])
    assert "cron would not accept it" in str(stage.watch.warnings)
    assert "commented out and invalid" in stage.take_over(code=2)
    assert "stays commented out" in stage.import_("--give-back")
    assert runners(stage) == ([], ["0 4 * * * report"])


@pytest.mark.parametrize("hour", ["3", "5"])
def test_a_line_that_has_lost_its_name_returns_to_cron_unless_its_job_is_disabled(stage, hour):
    stage.take_over(f"{stage.text}{TAKEN_OVER}@daily its job was deleted\n")
    stage.save(re.sub(f"# meshcron job: {TIDY}.*\n", "", stage.text).replace("0 3", f"0 {hour}"))
    stage.run("disable", TIDY)
    assert (runners(stage), bool(stage.watch.warnings)) == ((["0 4 * * * report"], []), True)
    stage.run("enable", TIDY)
    assert runners(stage) == (["0 4 * * * report"], [f"0 {hour} * * * tidy"])


@pytest.mark.parametrize("edit", [("0 3", "0 5"), ("/srv", "/data")])
@pytest.mark.parametrize("is_seen_by_agent", [False, True])
def test_a_restored_crontab_undoes_the_later_edits(stage, edit, is_seen_by_agent):
    text = stage.text
    stage.take_over(text.replace(*edit))
    stage.save(text)
    if is_seen_by_agent:
        assert "0 3 * * * tidy" in runners(stage)[1]
    stage.take_over()
    assert (runners(stage), stage.jobs[TIDY].env["DIR"]) == ((["0 3 * * * tidy", "0 4 * * * report"], []), "/srv")


@pytest.mark.parametrize("take_overs", [0, 2])
def test_a_line_that_a_deploy_has_added_again_is_given_back_once(stage, take_overs):
    stage.save(f"{stage.text}0 3 * * * tidy\n")
    for _ in range(take_overs):
        stage.take_over()
        assert runners(stage) == (["0 3 * * * tidy", "0 4 * * * report"], [])
        stage.save(f"{stage.text}0 3 * * * tidy\n")
    assert "no job" not in stage.import_("--give-back")
    assert (runners(stage), TAKEN_OVER in stage.text) == (([], ["0 3 * * * tidy", "0 4 * * * report"]), False)


def test_a_restored_comment_returns_to_cron_if_its_job_is_paused_by_then(stage):
    text = stage.text
    stage.save("")
    assert runners(stage) == ([], [])
    stage.save(text)
    assert runners(stage) == ([], ["0 3 * * * tidy", "0 4 * * * report"])


def test_a_job_of_a_file_outlives_its_line_but_does_not_run_beside_it(stage, tmp_path):
    (file := tmp_path / ".jobs.yaml").write_text(stage.run("export"))
    stage.run("apply", str(file))
    stage.save("0 3 * * * tidy\n")
    assert runners(stage) == (["0 4 * * * report"], ["0 3 * * * tidy"])


def test_a_line_does_not_change_a_job_that_now_runs_as_another_user(stage):
    stage.run("set", TIDY, "--user", "alice")
    stage.edit("tidy\n", "other\n")
    assert "now has another user" in stage.take_over(code=2)
    assert stage.jobs[TIDY].command == "tidy"


def test_a_new_value_of_a_secret_outlasts_a_take_over(empty):
    empty.take_over("PGPASSWORD=hunter2\n0 3 * * * tidy\n")
    empty.run("secret", "set", "PGPASSWORD", typed="swordfish")
    before = empty.jobs
    empty.take_over()
    assert empty.jobs == before
    empty.edit("0 3", "0 5")
    assert "has another value for PGPASSWORD" in empty.take_over()
    assert (runners(empty), "hunter2" in str(empty.jobs)) == (([], ["0 5 * * * tidy"]), False)


def test_a_crontab_that_the_agent_does_not_see_stops_no_job_and_its_header_says_so(empty, monkeypatch, tmp_path):
    """The agent runs in a container, for example."""
    (other := tmp_path / ".container").mkdir()
    monkeypatch.setattr(crontab_files, "SPOOLS", (str(other),))
    empty.take_over(TEXT)
    assert (len(empty.minute()), "Edits have no effect" in empty.text) == (2, True)


def test_a_crontab_that_cannot_be_read_for_a_moment_stops_no_job(stage, monkeypatch):
    link, crontabs = link_of(stage.jobs[TIDY]), reader.CrontabReader()
    monkeypatch.setattr(reader, "SAVING_SECONDS", 60)
    for break_file in (lambda: stage.file.write_text(""), stage.file.unlink, stage.file.mkdir, stage.file.rmdir):
        break_file()
        assert crontabs.why_stopped(link) == ""
    monkeypatch.setattr(time, "time", lambda: os.stat(stage.file.parent).st_ctime + 61)  # noqa: PTH116
    assert crontabs.why_stopped(link) == DELETED


def test_the_agent_does_not_overwrite_a_save_that_comes_while_it_writes(stage, monkeypatch):
    stage.edit("0 3", "0 5")
    monkeypatch.setattr(crontab_files, "_copy_attributes", lambda *_: stage.save("@daily mine\n"))
    assert (runners(stage), os.listdir(stage.file.parent)) == (([], ["@daily mine"]), ["root"])  # noqa: PTH208


def test_lines_without_names_keep_their_jobs_and_get_names(empty, monkeypatch):
    """So did 0.10.0 take them over."""
    monkeypatch.setattr(crontab_edits, "PROTOCOL", PROTOCOL + 1)
    assert "when all machines are upgraded" in empty.take_over(TEXT)
    empty.save(taken_lines.without_names(empty.text, ()))
    assert (len(empty.minute()), [link_of(job) for job in empty.jobs.values()]) == (2, [None, None])
    assert "an earlier version took it over" in str(empty.watch.advice)
    monkeypatch.setattr(crontab_edits, "PROTOCOL", PROTOCOL)
    empty.edit("0 4", "0 6")
    assert f"{REPORT} already runs this command" in empty.take_over(code=2)
    empty.edit("0 3", "0 5")
    assert runners(empty) == (["0 4 * * * report"], ["0 5 * * * tidy"])


def test_the_crontab_command_shows_plain_lines_and_takes_over_their_edits(stage, monkeypatch):
    shown = f"DIR=/srv\n# Tidy up\n# meshcron job: {TIDY}\n0 3 * * * tidy\n# meshcron job: {REPORT}\n0 4 * * * report\n"
    assert stage.run("crontab", "-l", "-u", "root") == shown
    given = with_editor(monkeypatch, ("3 * * * tidy", "5 * * * tidy -v\n@daily new"), ("0 4 * * * report\n", ""))
    assert f'Changed job "{TIDY}"' in stage.run("crontab", "-e", "-u", "root")
    assert f'Disabled job "{REPORT}"' in stage.run("crontab", "-e", "-u", "root")
    assert (given[0], runners(stage)) == (shown, (["0 5 * * * tidy -v", "@daily new"], []))
    assert not stage.admin("GET", f"/v1/jobs/{REPORT}").json["health"]["needs_attention"]


def test_the_warning_about_a_line_without_a_job_hides_its_password(stage):
    printed = stage.run("crontab", "-u", "root", "-", typed=f"{TEXT}0 5-3 * * * PGPASSWORD=hunter2 dump\n")
    assert ("0 5-3 * * * PGPASSWORD=" in printed, "hunter2" in printed) == (True, False)


def test_a_mistake_reopens_the_editor_or_leaves_the_text_in_a_file(stage, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    before, given = stage.text, with_editor(monkeypatch, ("0 3", "0 33"), ("0 3", "0 33"), ("33", "5"))
    printed = stage.run("crontab", "-e", "-u", "root", code=2)
    assert ("line 4: " in printed, stage.text) == (True, before)
    assert "0 33 * * * tidy" in next(tmp_path.glob("*.crontab")).read_text()
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    stage.run("crontab", "-e", "-u", "root", typed="y\n")
    assert ("0 33" in given[2], stage.jobs[TIDY].schedule) == (True, "0 5 * * *")


@pytest.mark.parametrize("saved_as", [str, lambda text: "\ufeff" + text.replace("\n", "\r\n").rstrip()])
def test_a_file_without_names_keeps_the_jobs_of_its_lines(stage, saved_as):
    stage.run("disable", REPORT)
    stage.run("crontab", "-u", "root", "-", typed=saved_as(TEXT.replace("/srv", "/data")))
    assert {name: (job.env["DIR"], job.disabled) for name, job in stage.jobs.items()} == {
        TIDY: ("/data", False),
        REPORT: ("/data", True),
    }
    assert runners(stage) == (["0 3 * * * tidy"], [])


FOREIGN = "#Ansible: sync\n@daily sync"


def random_edit(rng, text, earlier):
    """What a user or a tool does to a crontab. A foreign line stays below its mark."""
    lines = text.replace(FOREIGN, "FOREIGN").splitlines()
    jobs = [at for at, line in enumerate(lines) if " * * * " in line]
    at, anywhere = rng.choice(jobs or [None]), rng.randrange(len(lines) + 1)
    new = f"{rng.randrange(60)} 3 * * * work{rng.randrange(10**6)}"
    match rng.randrange(12) if jobs else 0:
        case 0 | 1:
            lines.insert(anywhere, new)
        case 2:
            lines.insert(anywhere, rng.choice([f"# für {anywhere} \t", "", f"A={anywhere}", "FOREIGN"]))
        case 3:
            del lines[anywhere - 1]
        case 4:
            lines[at] = lines[at].replace(" 3 * ", f" {rng.randrange(24)} * ") + rng.choice(["", " -v"])
        case 5:
            lines[at] = lines[at].removeprefix(TAKEN_OVER)
        case 6:
            lines[at] = f"# {lines[at].removeprefix(TAKEN_OVER)}"
        case 7:
            lines.insert(anywhere, lines.pop(at))
        case 8:
            lines[at] = TAKEN_OVER * lines[at].startswith(TAKEN_OVER) + new
        case 9:
            lines = [line.removeprefix(TAKEN_OVER) for line in lines if not line.startswith("# meshcron")]
        case 10:
            return rng.choice(earlier)
        case _:
            lines.sort()
    return "".join(f"{line}\n" for line in lines).replace("FOREIGN", FOREIGN)


def plain(text):
    return taken_lines.without_names(text, range(10**6))


@pytest.mark.expensive
@pytest.mark.parametrize("seed", range(int(os.environ.get("MESHCRON_SEEDS", "2"))))
def test_each_line_has_exactly_one_runner_through_random_edits(empty, seed):
    rng, stage, earlier = random.Random(seed), empty, [""]
    for _ in range(40):
        expected, step = plain(stage.text), rng.choice(["save"] * 4 + ["take over"] * 2 + ["crontab", "give back"])
        is_restored = False
        if step == "save":
            stage.save(text := random_edit(rng, stage.text, earlier))
            expected, is_restored = plain(text), text in earlier
        elif step == "crontab":
            typed = random_edit(rng, taken_lines.shown(stage.text), list(map(taken_lines.shown, earlier)))
            stage.run("crontab", "-u", "root", "-", typed=typed)
            expected = plain(typed)
        else:
            stage.import_("--take-over" if step == "take over" else "--give-back")
        ours = Counter((job.schedule, job.command, job.env.get("A") if job.env else None) for job in stage.minute())
        lines = read(stage.text, system=False)
        theirs = Counter((line.schedule, line.command, line.env.get("A")) for line in lines if line.kind == "job")
        valid = (line for line in read(expected, system=False) if line.kind == "job")
        wanted = Counter((line.schedule, line.command, line.env.get("A")) for line in valid)
        assert ours + theirs <= wanted, stage.text
        if idle := wanted - ours - theirs:  # only an earlier text can have the comment of a job that is disabled
            disabled = [name for name, job in stage.jobs.items() if job.disabled and f" {name} [" in stage.text]
            assert (is_restored, idle.total() <= len(disabled)) == (True, True), stage.text
            stage.import_("--give-back")
        assert (plain(stage.text), stage.text.count(FOREIGN)) == (expected, expected.count(FOREIGN))
        assert step not in {"take over", "crontab"} or {command for _, command, _ in theirs} <= {"sync"}
        earlier.append(stage.text)


def test_status_names_a_deleted_line_before_its_job_is_due(stage):
    stage.minute()
    stage.save("")
    for _ in range(2):
        asyncio.run(stage.watch.check())
    assert [f"the line of {name} is no longer in" in str(stage.watch.advice) for name in (TIDY, REPORT)] == [True, True]


def test_a_name_with_odd_bytes_is_no_name(empty):
    empty.file.write_bytes(b"# meshcron job: a\xffb\n# meshcron job: \x1b[2J\n" + f"{TAKEN_OVER}@daily x\n".encode())
    empty.minute()
    assert empty.watch.warnings == {}


def test_the_advice_for_the_copy_of_a_crontab_names_the_real_one_and_its_user(empty, tmp_path):
    """Root would take over the file, which a user can change, as its own."""
    (tmp_path / "home").mkdir()
    (copy := tmp_path / "home" / ".copy").write_text(TEXT)
    empty.import_(str(copy), "--take-over")
    empty.save(TEXT)
    assert runners(empty)[0] == []
    reason = empty.admin("GET", f"/v1/jobs/{TIDY}").json["health"]["reason"]
    assert ("--user root --take-over" in reason, ".copy" in reason) == (True, False)


def test_a_users_line_neither_finds_nor_changes_a_job_with_an_admins_secret(empty, tmp_path):
    def take_over():
        body = {"crontab": file.read_text(), "user": "alice", "file": "", "take_over": True, "run_as": ["alice"]}
        [line] = empty.admin("POST", "/v1/import", body).json["lines"]
        file.write_text(taken_lines.marked(file.read_text(), {line["line"]: line["job"]["name"]}, ()))
        return line["kind"], line["job"]["name"]

    (file := tmp_path / "alice").write_text("0 2 * * * report\n")
    empty.run("secret", "set", "DBPW", typed="hunter22")
    empty.run("add", "theirs", "0 2 * * *", "--on", "agent1", "--user", "alice", "--secret", "DBPW", "--", "report")
    assert take_over() == ("job", "alice-report")
    empty.run("set", "alice-report", "--secret", "DBPW")
    file.write_text(file.read_text().replace("* report", "* printenv DBPW"))
    assert (take_over()[0], empty.jobs["alice-report"].command) == ("error", "report")


def test_a_user_who_got_her_token_late_adds_no_second_job_for_a_line_of_the_admins(empty, tmp_path):
    def take_over(client):
        body = {"crontab": file.read_text(), "user": "alice", "file": "", "take_over": True, "run_as": ["alice"]}
        return client("POST", "/v1/import", body).json["lines"]

    (file := tmp_path / "alice").write_text("0 2 * * * edited\n@daily same\n@daily deleted\n")
    names = {line["line"]: line["job"]["name"] for line in take_over(empty.admin)}
    empty.run("enable", "--all")
    file.write_text(taken_lines.marked(file.read_text(), names, ()).replace("0 2", "0 3").rpartition(TAKEN_OVER)[0])
    secret = empty.run("token", "add", "alice", "--user", "alice").split()[0]
    before, lines = empty.jobs, take_over(Client(empty.admin.port, secret))
    assert [(line["kind"], line["job"]) for line in lines] == [("left", {}), ("off", {}), ("left", {})]
    assert (all("belongs to the admins" in line["remarks"][0] for line in lines), empty.jobs) == (True, before)


@pytest.mark.expensive
def test_more_jobs_than_fit_into_one_request_change_hands(empty):
    empty.take_over("".join(f"0 3 1 1 * work{number}\n" for number in range(ITEMS_MAX + 1)))
    assert Counter(job.disabled for job in empty.jobs.values()) == {False: ITEMS_MAX + 1}
