"""`import crontab --take-over` and `--give-back` on files, against the real API."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshcron.cli.base.failures import JOB_FAILED, Failure
from meshcron.cli.files import crontabs, import_jobs
from meshcron.text.cron import cron_environment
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
    """A crontab that was taken over."""
    found = Machine(cli, tmp_path / "tab")
    found.file.write_bytes(TEXT)
    found.import_(str(found.file), "--user", "root", "--take-over")
    assert found.enabled() == ["report", "tidy"]
    yield found
    cli("rm", *(job["name"] for job in data(cli("ls", "agent1", "--json"))))


def give_back(machine: Machine, *options: str, code: int = 0) -> str:
    return machine.import_(str(machine.file), "--user", "root", "--give-back", *options, code=code)


def test_give_back_undoes_take_over(machine: Machine) -> None:
    taken = machine.file.read_bytes()
    assert "tidy-agent1" in give_back(machine, "--dry-run")
    assert (machine.file.read_bytes(), machine.enabled()) == (taken, ["report", "tidy"])
    assert "2 given back" in give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT, [])
    assert "No line was taken over" in give_back(machine)
    give_back(machine, "--take-over", code=2)


def test_a_byte_order_mark_stays(machine: Machine) -> None:
    """Without it, Debian's cron would start to run a file that it has ignored."""
    give_back(machine)
    text = b"\xef\xbb\xbf@daily rotate\n"
    machine.file.write_bytes(text)
    machine.import_(str(machine.file), "--user", "root", "--take-over")
    assert machine.file.read_bytes() == b"\xef\xbb\xbf# taken over by meshcron: @daily rotate\n"
    give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (text, [])


def test_cron_is_not_said_to_run_a_copy(machine: Machine) -> None:
    """The jobs are disabled now, so they run nowhere until the real crontab has the lines."""
    said = give_back(machine)
    assert f"cron does not read {machine.file}" in said
    assert "cron runs them again" not in said


def test_a_job_that_was_changed_since(machine: Machine) -> None:
    """Its line goes back, and the user learns that the job may now run twice."""
    machine.run("set", "tidy-agent1", "--schedule", "@hourly")
    assert "tab:3: no job matches this line" in give_back(machine)
    assert (machine.file.read_bytes(), machine.enabled()) == (TEXT, ["tidy"])


def test_the_crontab_cannot_be_written(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """The jobs must not end up running nowhere. One that was disabled stays so."""

    def refuse(*_: object) -> None:
        raise Failure("read-only", JOB_FAILED)

    machine.run("disable", "report-agent1")
    monkeypatch.setattr(import_jobs, "write_back", refuse)
    give_back(machine, code=1)
    assert machine.enabled() == ["tidy"]


def test_extended_attributes_are_kept(machine: Machine) -> None:
    """An SELinux label is such an attribute, and cron refuses a crontab with the wrong label."""
    os.setxattr(machine.file, "user.label", b"system_cron_spool_t")
    machine.file.write_text("@daily other\n")
    machine.import_(str(machine.file), "--user", "root", "--take-over")
    assert os.getxattr(machine.file, "user.label") == b"system_cron_spool_t"


def test_files_of_packages_are_left_alone(machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The real dpkg-query reads a database of this test. A file that is named is still taken over, and given back."""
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
def test_give_back_in_any_dialect(machine: Machine, taken_as: str, given_as: str) -> None:
    """The jobs are found even if the import used other rules, as earlier versions did."""
    give_back(machine)
    text = "0 3 */2 * * date +%F\n0 4 * * 7 weekly\n0 22-2 * * * a \\\n  b\n"
    machine.file.write_text(text)
    plan = machine.import_(str(machine.file), "--user", "root", "--take-over", "--dialect", taken_as)
    assert f"{taken_as} dialect" in plan
    assert machine.enabled() == (["a   b", "date +%F"] if taken_as == "busybox" else ["date +", "weekly"])
    assert "no job matches" not in give_back(machine, "--dialect", given_as)
    assert (machine.file.read_text(), machine.enabled()) == (text, [])


def test_an_anacrontab(machine: Machine) -> None:
    """It is refused, but a line that an earlier version took over can be given back."""
    text = "1 5 daily tidy\n@monthly 15 monthly report\n"
    machine.file.write_text(text)
    assert "is an anacrontab" in machine.import_(str(machine.file), "--take-over", code=2)
    machine.file.write_text(text.replace("@", f"{import_jobs.TAKEN_OVER}@"))
    assert "no job matches" in give_back(machine)
    assert machine.file.read_text() == text


def test_jobs_of_an_older_version(machine: Machine) -> None:
    """They have no umask. `status` warns until one is chosen, and they can be given back."""
    assert "umask" not in machine.run("status").output
    machine.run("set", "tidy-agent1", "--clear", "umask")
    assert "(cron: 022): tidy-agent1. Try: meshcron set tidy-agent1 --umask 022" in machine.run("status").output
    give_back(machine)
    assert machine.enabled() == []
    machine.run("set", "tidy-agent1", "--umask", "77")
    assert "umask" not in machine.run("status").output


@pytest.mark.parametrize(
    ("options", "variables"), [((), {"LANG": "ü", "B": "2\r"}), (("--agent", "agent1"), None)], ids=["here", "copy"]
)
def test_variables_of_this_machine(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...], variables: dict[str, str] | None
) -> None:
    """As for cron, a byte order mark hides a variable, and CR is part of a value. Latin-1 gets a warning."""
    file = machine.file.with_name("environment")
    file.write_bytes(b"\xef\xbb\xbfA=1\nB=2\r\nC=\xfc\nLANG=\xc3\xbc\n")
    monkeypatch.setattr(crontabs, "ENVIRONMENT_FILES", [str(file)])
    monkeypatch.setitem(cron_environment.FILES, "debian", (str(file),))
    machine.file.write_text("@daily other\n")
    said = machine.import_(str(machine.file), "--user", "root", "--dialect", "debian", *options)
    assert "the variable C of" in said
    assert (data(machine.run("show", "other-agent1", "--json"))["env"] or None) == variables
    assert ("are not copied" in said) == (variables is None)


def test_a_umask_without_quotes_in_a_job_file(machine: Machine) -> None:
    """YAML 1.1 would read 027 as 23, and YAML 1.2 as 27."""
    file = machine.file.with_name("job.yaml")
    file.write_text("name: page-agent1\nschedule: '@daily'\ncommand: date\numask: 027\n")
    machine.run("apply", "-f", str(file))
    assert "umask: '027'" in machine.run("export", "page-agent1").output


def test_examples_in_a_system_crontab_are_comments(machine: Machine) -> None:
    """Only a line with a user of this machine is a job that was commented out."""
    examples = "# 0 5 * * 1 tar -zcf /x.tgz /home\n# 17 * * * * user-name command\n#@daily see crontab(5)\n"
    machine.file.write_text(f"{examples}# 0 3 * * * root old\n")

    def listed(*options: str) -> list[int]:
        [plan] = data(
            machine.run("import", "crontab", str(machine.file), "--system", "--tz", "UTC", "--json", *options)
        )
        return [line["line"] for line in plan["lines"]]

    assert listed() == [4]
    assert listed("--agent", "another") == [1, 2, 3, 4]  # its users are unknown
