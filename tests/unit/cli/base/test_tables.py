"""Tables on a real pseudo-terminal. `wc -L` of coreutils measures the width of the output independently."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
import termios
from concurrent.futures import ThreadPoolExecutor

import click
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.cli.base.tables import GAP, Cell, Layout, fitted, width, wrap
from meshcron.cli.root import root
from tests.terminals import drain
from tests.unit.cli.conftest import TOKEN, Reply, make_execution, make_job, make_member

HOSTILE = "\x1b[2J\x1b]0;title\x07\r\x9b31m\u202e\b"
WIDE = "夜間バックアップ 🚀 e\u0301te\u0301 ก้ำ"
ERROR = 'rsync: write failed on "/srv/backup/2027/database.dump": No space left on device (28)'


def display_width(text: str) -> int:
    env = {"LC_ALL": "C.UTF-8", "PATH": os.defpath}
    return int(subprocess.run(["wc", "-L"], input=text.encode(), capture_output=True, env=env, check=True).stdout)


@pytest.fixture
def terminal(agent, monkeypatch, now_us):
    """`terminal(80, "ls")` returns what the command prints on a terminal of that width, without colors."""
    monkeypatch.setenv("MESHCRON_URL", agent.url)
    monkeypatch.setenv("MESHCRON_TOKEN", TOKEN)
    monkeypatch.delenv("COLUMNS", raising=False)

    def run(columns: int, *args: str, encoding: str = "utf-8") -> str:
        reader, writer = pty.openpty()
        termios.tcsetwinsize(writer, (24, columns))
        with ThreadPoolExecutor(1) as pool:
            output = pool.submit(drain, reader)
            with os.fdopen(writer, "w", encoding=encoding) as stream, monkeypatch.context() as patch:
                patch.setattr(sys, "stdout", stream)
                patch.setattr(sys, "__stdout__", stream)
                with pytest.raises(SystemExit, match=r"^0$"):
                    root.main(args, prog_name="meshcron", color=False)
        return output.result().decode(encoding).replace("\r\n", "\n")

    return run


@pytest.fixture
def cluster(agent):
    """An agent with three jobs, and two runs that started a minute before the frozen time 2027-01-15 08:00:00 UTC."""
    ran, due = "2027-01-15T07:59:00Z", "2027-01-16T02:00:00Z"
    nightly = {"schedule": "0 3 * * *", "timezone": "Europe/Berlin", "next": due, "tags": {"role": "db:1"}}
    agent.jobs = {
        "postgres-backup": make_job("postgres-backup", **nightly, status="failed", last_error=ran, error_count=1),
        "report": make_job("report", **nightly, wait_reason='the lock "database" is held by postgres-backup'),
        "sync": make_job("sync", status="success", last_success=ran, success_count=1200, next="2027-01-15T08:00:05Z"),
    }
    failure = {"status": "failed", "exit_code": 11, "reason": "exit code 11", "output": f"{ERROR}\nsent 5 bytes\n"}
    agent.executions = [
        make_execution("postgres-backup", "1799999940000000002-db1", started_at=ran, node_name="db1", **failure),
        make_execution("sync", "1799999940000000001-web1", started_at=ran, node_name="web1"),
    ]
    return agent


@pytest.mark.parametrize("command", ["ls", "history"])
def test_skip_reasons_are_reworded_on_a_terminal_but_printed_as_stored_in_a_pipe(terminal, cli, agent, command):
    stored = "missed: a later tick makes up for it"
    agent.jobs = {"sync": make_job("sync", skip_reason=stored)}
    agent.executions = [make_execution("sync", "1799999940000000001-web1", status="skipped", reason=stored)]
    assert stored in cli(command).stdout
    assert "missed: a later run catches up" in terminal(200, command)


def test_ls_wraps_and_hides_columns_to_fit_80_columns(terminal, cluster):
    assert terminal(80, "ls").splitlines() == [
        "NAME             SCHEDULE    STATE                        NEXT    MACHINES",
        "postgres-backup  0 3 * * *   failed                       in 18h  one of role=db",
        "report           0 3 * * *   waiting: the lock            in 18h  one of role=db",
        '                             "database" is held by',
        "                             postgres-backup",
        "sync             @every 10s  success                      in 5s   all machines",
        "Hidden columns: LAST RUN. Add --wide to show them.",
    ]


def test_ls_with_short_names_fits_80_columns_without_a_footer(terminal, cluster):
    cluster.jobs = {"dump": cluster.jobs["postgres-backup"] | {"name": "dump"}, "sync": cluster.jobs["sync"]}
    assert terminal(80, "ls").splitlines() == [
        "NAME  SCHEDULE    ZONE           STATE    NEXT    LAST RUN  MACHINES",
        "dump  0 3 * * *   Europe/Berlin  failed   in 18h  1m ago    one of role=db",
        "sync  @every 10s  -              success  in 5s   1m ago    all machines",
    ]


def test_history_wraps_and_hides_columns_to_fit_80_columns(terminal, cluster):
    """A run's error line uses the whole width of the terminal, and its exit code appears only once."""
    assert terminal(80, "history", "--utc").splitlines() == [
        "WHEN              JOB              MACHINE  STATE    EXIT  DURATION",
        "Jan 15 07:59:00Z  postgres-backup  db1      failed     11  1.5s",
        '  rsync: write failed on "/srv/backup/2027/database.dump": No space left on',
        "  device (28)",
        "Jan 15 07:59:00Z  sync             web1     success     0  1.5s",
    ]


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("difference", "titles", "footer"),
    [
        ({}, "RUNNING CLOCK", []),
        ({"version": ""}, "RUNNING CLOCK", []),
        ({"Tags": {"role": "db", "site": "frankfurt"}}, "RUNNING", []),
        ({"clock_skew_ms": 900}, "RUNNING CLOCK", []),
        ({"version": "0.6.0"}, "VERSION", ["Hidden columns: RUNNING. Add --wide to show them."]),
    ],
    ids=["alike", "unknown version", "two tags", "wrong clock", "older version"],
)
def test_members_needs_room_for_versions_and_clocks_only_if_they_differ(terminal, agent, difference, titles, footer):
    usual = {"Addr": "192.168.178.20", "version": "0.7.0.post1200+g1a2b3c4", "Tags": {"role": "web"}, "running": 0}
    agent.members = [make_member("web1", **usual), make_member("web2", **usual), make_member("db1", **usual)]
    agent.members[-1] |= difference
    lines = terminal(80, "members").splitlines()
    assert lines[0].split() == f"NAME STATE ROLE ADDRESS {titles} TAGS".split()
    assert lines[4:] == footer
    assert "RUNNING CLOCK VERSION" in " ".join(terminal(80, "members", "--wide").split())


@pytest.mark.parametrize("args", [(200, "history"), (80, "history", "--wide")])
def test_a_wide_table_has_all_columns_and_one_line_per_row(terminal, cluster, args):
    header, failed, _ = terminal(*args).splitlines()
    assert header.split() == "WHEN JOB MACHINE STATE EXIT DURATION TRIGGER ID REASON".split()
    assert failed.endswith(f"1799999940000000002-db1   {ERROR}")


def test_piped_output_ignores_the_terminal_width(cli, cluster):
    """In a pipe, `history` keeps the column titles of earlier releases, all columns, and the stored reason, so that
    scripts do not break."""
    header, failed, _ = cli("history", env={"COLUMNS": "40"}).stdout.splitlines()
    assert header.split() == "WHEN JOB AGENT STATE EXIT TOOK BY ID REASON".split()
    assert failed.endswith(f"exit code 11: {ERROR}")


def test_history_shows_the_signal_that_killed_a_run(terminal, cluster):
    cluster.executions[0] |= {"exit_code": 137, "reason": "exit code 137", "output": ""}
    assert "killed by signal 9" in terminal(80, "history")


@pytest.mark.expensive
@pytest.mark.parametrize("command", ["ls", "history", "members", "secret ls", "token ls", "tag web1"])
def test_user_supplied_text_cannot_overflow_a_table_or_send_terminal_control_codes(terminal, cluster, command):
    text = f"{WIDE}{HOSTILE}{'長' * 50}"
    cluster.jobs[WIDE] = make_job(WIDE, tags={"note": text}, skip_reason=text)
    cluster.executions.append(make_execution(WIDE, "3", status="failed", reason=text, output=f"error: {text}"))
    cluster.members = [make_member("web1", Tags={"note": text}, id="1")]
    cluster.tokens = [{"name": text, "role": "admin", "id": "t1", "created_at": "", "expires_at": ""}]
    for columns, encoding in ((40, "utf-8"), (80, "utf-8"), (81, "utf-8"), (120, "utf-8"), (80, "latin-1")):
        cluster.will_respond("GET", "/v1/secrets", Reply(200, [{"name": "KEY", "changed_at": "", "jobs": [text]}]))
        output = terminal(columns, *command.split(), encoding=encoding)
        assert display_width(output) <= columns, output
        assert output.replace("\n", "").isprintable()
        assert output.count("長") == (100 if command == "ls" else 50) or encoding != "utf-8"


def test_a_status_keeps_its_color_when_it_is_wrapped_over_several_lines(terminal, cluster, monkeypatch):
    printed = []
    monkeypatch.setattr(click, "echo", printed.append)
    terminal(80, "ls")
    assert [line.count("\x1b[33m") for line in printed[2:5]] == [1, 1, 1]


def test_no_color_also_applies_to_errors(monkeypatch):
    """Errors are printed outside click's context, which holds the color setting, so NO_COLOR must be applied
    separately."""
    monkeypatch.setenv("NO_COLOR", "1")
    reader, writer = pty.openpty()
    with os.fdopen(writer, "w", encoding="utf-8") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", stream)
        with pytest.raises(SystemExit):
            root.main(["xyzzy"], prog_name="meshcron")
    assert drain(reader).startswith(b"meshcron: unknown command")


def test_text_width_agrees_with_the_c_library():
    assert [width(word) for word in WIDE.split()] == [display_width(word) for word in WIDE.split()]


@pytest.mark.parametrize("emoji", ["👩\u200d👩\u200d👧", "👍🏽", "🇩🇪", "❤\ufe0f"])
def test_an_emoji_of_several_code_points_takes_two_columns_and_is_not_divided(emoji):
    assert (width(emoji), wrap(emoji * 3, 5), wrap(emoji, 1)) == (2, [emoji * 2, emoji], [emoji])


TEXTS = st.text("ab  夜🚀\u0301", max_size=60).map(lambda text: " ".join(text.split()) or "-")


@settings(max_examples=50, derandomize=True, deadline=None)
@given(st.lists(st.tuples(TEXTS, TEXTS, TEXTS), max_size=3), st.integers(10, 90))
def test_a_table_wrapped_to_a_width_stays_within_it_and_loses_no_text(rows, limit):
    table = fitted("ABC", [[Cell(text, text) for text in row] for row in rows], limit, Layout())
    for row, lines in zip([tuple("ABC"), *rows], table.rows(), strict=True):
        assert all(width(GAP.join(line)) <= limit for line in lines)
        assert ["".join(parts).replace(" ", "") for parts in zip(*lines, strict=True)] == [
            text.replace(" ", "") for text in row
        ]


@pytest.mark.parametrize("limit", [-1, 0, 1])
def test_wrap_terminates_if_the_terminal_is_narrower_than_a_character(limit):
    assert wrap("夜間", limit) == ["夜", "間"]
