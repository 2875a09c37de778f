"""`import crontab --take-over` and `--give-back` on files, against the real API."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.cli.base.failures import JOB_FAILED, Failure
from meshcron.cli.files import crontabs, take_over
from meshcron.text.cron.crontab import TAKEN_OVER
from tests.integration.cli.real_api import Cli, api, cli, data  # noqa: F401

TEXT = b"# f\xfcr uns\r\nA=1\r\n  0 3 * * * tidy\r\n# 0 4 * * * old\r\n@daily report\r\n"


class Machine:
    def __init__(self, run: Cli, file: Path) -> None:
        self.run = run
        self.file = file

    def import_(self, *options: str, code: int = 0) -> str:
        return self.run("import", "crontab", "--tz", "UTC", "--yes", *options, code=code).output

    def enabled(self) -> list[str]:
        return [job["command"] for job in data(self.run("ls", "agent1", "--json")) if not job["disabled"]]


@pytest.fixture
def machine(cli: Cli, tmp_path: Path) -> Iterator[Machine]:  # noqa: F811
    """A machine whose crontab was imported with `--take-over`."""
    found = Machine(cli, tmp_path / "tab")
    found.file.write_bytes(TEXT)
    found.import_(str(found.file), "--user", "root", "--take-over")
    assert found.enabled() == ["report", "tidy"]
    yield found
    cli("rm", *(job["name"] for job in data(cli("ls", "agent1", "--json"))))


def give_back(machine: Machine, *options: str, code: int = 0) -> str:
    return machine.import_(str(machine.file), "--user", "root", "--give-back", *options, code=code)


def test_the_give_back_option_undoes_the_take_over_of_a_crontab(machine: Machine) -> None:
    taken = machine.file.read_bytes()
    assert "tidy-agent1" in give_back(machine, "--dry-run")
    assert (machine.file.read_bytes(), machine.enabled()) == (taken, ["report", "tidy"])
    assert "2 given back" in give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT, [])
    assert "No line was taken over" in give_back(machine)
    give_back(machine, "--take-over", code=2)


def test_take_over_and_give_back_preserve_a_byte_order_mark(machine: Machine) -> None:
    """Debian's cron ignores a file with a byte order mark, so removing the mark would make cron start to run
    the file."""
    give_back(machine)
    text = b"\xef\xbb\xbf@daily rotate\n"
    machine.file.write_bytes(text)
    machine.import_(str(machine.file), "--user", "root", "--take-over")
    assert machine.file.read_bytes().startswith(b"\xef\xbb\xbf# meshcron: ")
    give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (text, [])


def test_give_back_to_a_copied_crontab_warns_that_cron_does_not_read_it(machine: Machine) -> None:
    """The user runs `--give-back` on a copy of a crontab. That disables the jobs in meshcron, but cron does not read
    the copy. The jobs now run nowhere, so the output must not claim that cron runs them again."""
    printed = give_back(machine)
    assert f"cron does not read {machine.file}" in printed
    assert "cron runs them again" not in printed


def test_give_back_disables_a_job_that_was_edited_after_take_over(machine: Machine) -> None:
    machine.run("set", "tidy-agent1", "--schedule", "@hourly")
    assert "tidy-agent1 was changed in meshcron, and runs: @hourly tidy. cron runs the line as it is" in give_back(
        machine
    )
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT, [])


@pytest.mark.parametrize("text", [TEXT, b"@hourly rewritten\n", b""])
def test_give_back_disables_every_job_of_a_file_whose_comments_are_gone(machine, text):
    machine.file.write_bytes(text)
    assert ("2 given back" if text == TEXT else "2 more disabled") in give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (text, [])


def test_give_back_restores_the_lines_without_an_agent(machine):
    printed = give_back(machine, "--url", "http://127.0.0.1:9")
    assert ("cannot disable the jobs" in printed, machine.file.read_bytes()) == (True, TEXT)


def test_give_back_warns_about_a_line_whose_job_was_deleted(machine: Machine) -> None:
    machine.run("rm", "tidy-agent1")
    assert "tab:5: no job matches this line" in give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT, [])


def test_give_back_restores_a_line_that_an_editor_has_indented(machine: Machine) -> None:
    machine.file.write_bytes(machine.file.read_bytes().replace(b"# taken", b"\t# taken", 1))
    give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT.replace(b"  0 3", b"\t  0 3"), [])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_crontab_from_windows_gives_the_same_jobs_and_keeps_its_encoding(machine: Machine, encoding: str) -> None:
    give_back(machine)
    text = "\ufeff# für uns\r\nA=1\r\n\r\n0 3 * * * tidy\r\n@daily report"
    machine.file.write_bytes(text.encode(encoding))
    machine.import_(str(machine.file), "--user", "root", "--take-over")
    assert (machine.enabled(), len(data(machine.run("ls", "agent1", "--json")))) == (["report", "tidy"], 2)
    assert machine.file.read_bytes().decode(encoding).count(TAKEN_OVER) == 2
    give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (text.encode(encoding), [])


def test_an_import_with_a_wrong_line_takes_over_the_others_and_fails(machine: Machine) -> None:
    machine.file.write_text("0 3 * * fri#2 scrub\n@daily rotate\n")
    options = (str(machine.file), "--user", "root", "--dialect", "debian", "--take-over")
    assert "1 line cannot be imported" in machine.import_(*options, code=2)
    first, *_, last = machine.file.read_text().splitlines()
    assert (first, last, machine.enabled()) == ("0 3 * * fri#2 scrub", f"{TAKEN_OVER}@daily rotate", ["rotate"])


def test_a_named_file_that_cron_skips_is_refused(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crontabs, "CRON_D", str(machine.file.parent))
    (file := machine.file.with_name("app.old")).write_text("@daily root rotate\n")
    assert "copy it to another directory" in machine.import_(str(file), "--dialect", "debian", code=2)


def test_jobs_stay_enabled_if_give_back_cannot_write_the_crontab(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the crontab cannot be restored, meshcron must keep running the jobs. A job that was already disabled stays
    disabled."""

    def refuse(*_: object) -> None:
        raise Failure("read-only", JOB_FAILED)

    machine.run("disable", "report-agent1")
    monkeypatch.setattr(take_over, "write_back", refuse)
    give_back(machine, code=1)
    assert machine.enabled() == ["tidy"]


def test_take_over_preserves_the_extended_attributes_of_the_crontab(machine: Machine) -> None:
    """An SELinux label is an extended attribute, and cron refuses a crontab with the wrong label."""
    os.setxattr(machine.file, "user.label", b"system_cron_spool_t")
    machine.file.write_text("@daily other\n")
    machine.import_(str(machine.file), "--user", "root", "--take-over")
    assert os.getxattr(machine.file, "user.label") == b"system_cron_spool_t"


def test_system_take_over_skips_crontabs_that_belong_to_a_package(
    machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`--system` skips a file that a Debian package owns, but the file can be taken over by its path, and given back.
    The real dpkg-query reads a database that the test creates."""
    cron_d, database = tmp_path / "cron.d", tmp_path / "dpkg"
    cron_d.mkdir()
    (database / "info").mkdir(parents=True)
    (database / "status").write_text(
        "Package: anacron\nStatus: install ok installed\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n"
    )
    (database / "info" / "anacron.list").write_text(f"{cron_d}/anacron\n")
    monkeypatch.setenv("DPKG_ADMINDIR", str(database))
    monkeypatch.setattr(crontabs, "CRON_D", str(cron_d))
    monkeypatch.setattr(crontabs, "SYSTEM", f"{cron_d}/*")
    monkeypatch.setattr(crontabs, "PRINT", crontabs.PRINT.replace("%U", "root"))  # cron ignores other owners
    texts = {name: f"30 7 * * * root start-{name}\n" for name in ("anacron", "ours")}
    for name, text in texts.items():
        (cron_d / name).write_text(text)
    assert "belongs to the package anacron" in machine.import_("--system", "--take-over")
    assert [(cron_d / name).read_text() == text for name, text in texts.items()] == [True, False]
    machine.import_(str(cron_d / "anacron"), "--take-over")
    assert "2 given back" in machine.import_("--system", "--give-back")
    assert {name: (cron_d / name).read_text() for name in texts} == texts


@pytest.mark.parametrize(
    ("taken_as", "given_as"), [("busybox", "busybox"), ("busybox", "debian"), ("debian", "busybox")]
)
def test_give_back_finds_jobs_that_were_imported_in_another_dialect(
    machine: Machine, taken_as: str, given_as: str
) -> None:
    """`--give-back` finds the jobs even if the import parsed the crontab by the rules of another cron, as earlier
    versions did."""
    give_back(machine)
    text = "0 3 */2 * * date +%F\n0 4 * * 7 weekly\n0 22-2 * * * a \\\n  b\n"
    machine.file.write_text(text)
    plan = machine.import_(str(machine.file), "--user", "root", "--take-over", "--dialect", taken_as, code=2)
    assert f"{taken_as} dialect" in plan
    assert machine.enabled() == (["a   b", "date +%F"] if taken_as == "busybox" else ["date +", "weekly"])
    assert "no job matches" not in give_back(machine, "--dialect", given_as)
    assert (machine.file.read_text(), machine.enabled()) == (text, [])


def test_an_anacrontab_cannot_be_taken_over_but_can_be_given_back(machine: Machine) -> None:
    """Importing an anacrontab is refused, but a line that an earlier version took over can still be restored."""
    text = "1 5 daily tidy\n@monthly 15 monthly report\n"
    machine.file.write_text(text)
    assert "is an anacrontab" in machine.import_(str(machine.file), "--take-over", code=2)
    machine.file.write_text(text.replace("@", f"{TAKEN_OVER}@"))
    assert "cannot disable the jobs" in give_back(machine)
    assert machine.file.read_text() == text


def test_a_repeated_import_names_a_stored_job_that_has_no_umask(machine: Machine) -> None:
    """Early releases stored imported jobs without a umask. The import names such a job until a umask is set."""

    def plan() -> str:
        return machine.import_(str(machine.file), "--user", "root", "--dry-run")

    machine.run("set", "tidy-agent1", "--clear", "umask")
    # `--give-back` still finds the job.
    give_back(machine)
    assert machine.enabled() == []
    assert "creates files with umask 077 (cron: 022)" in plan()
    assert "meshcron set tidy-agent1 --umask 022" in plan()
    machine.run("set", "tidy-agent1", "--umask", "77")
    assert "(cron: 022)" not in plan()


@pytest.mark.parametrize(
    ("options", "variables"), [((), {"LANG": "ü", "B": "2\r"}), (("--agent", "agent1"), None)], ids=["here", "copy"]
)
def test_a_crontab_import_copies_environment_variables_only_for_the_local_machine(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...], variables: dict[str, str] | None
) -> None:
    """Cron passes the variables of the machine's environment file to its jobs, so the import copies them. If `--agent`
    names another machine, the local file does not apply, and nothing is copied."""
    monkeypatch.setattr(crontabs, "_local_sessions", lambda users: {"root": {"env": {"B": "2\r", "LANG": "ü"}}})
    give_back(machine)
    machine.file.write_text("@daily other\n")
    printed = machine.import_(str(machine.file), "--user", "root", "--dialect", "debian", *options)
    assert (data(machine.run("show", "other-agent1", "--json"))["env"] or None) == variables
    assert ("are not copied" in printed) == (variables is None)


def test_an_unquoted_umask_in_a_job_file_keeps_its_octal_digits(machine: Machine) -> None:
    """`umask: 027` is stored as '027', although YAML 1.1 would read it as 23, and YAML 1.2 as 27."""
    file = machine.file.with_name("job.yaml")
    file.write_text("name: page-agent1\nschedule: '@daily'\ncommand: date\numask: 027\n")
    machine.run("apply", "-f", str(file))
    assert "umask: '027'" in machine.run("export", "page-agent1").output


def test_example_lines_in_the_comments_of_a_system_crontab_are_not_taken_for_jobs(machine: Machine) -> None:
    """A comment in a system crontab counts as a commented-out job only if its user field names a user of
    this machine."""
    examples = "# 0 5 * * 1 tar -zcf /x.tgz /home\n# 17 * * * * user-name command\n#@daily see crontab(5)\n"
    machine.file.write_text(f"{examples}# 0 3 * * * root old\n")

    def listed(*options: str) -> list[int]:
        [plan] = data(
            machine.run("import", "crontab", str(machine.file), "--system", "--tz", "UTC", "--json", *options)
        )
        return [line["line"] for line in plan["lines"]]

    assert listed() == [4]
    assert listed("--agent", "another") == [1, 2, 3, 4]  # the users of another machine are unknown
