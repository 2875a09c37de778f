"""`import crontab --take-over` must not start the lines of a file that cron ignores."""

import os
import re
import shutil

import pytest

from meshcron.cli.files import crontabs
from tests.integration.cli.real_api import api, cli  # noqa: F401
from tests.integration.cli.test_give_back import machine  # noqa: F401

LINE = "@daily root rotate\n"


@pytest.fixture
def file(machine, monkeypatch):  # noqa: F811
    """A file in /etc/cron.d. Its owner counts as root, whoever runs the test."""
    monkeypatch.setattr(crontabs, "CRON_D", str(machine.file.parent))
    monkeypatch.setattr(crontabs, "PRINT", crontabs.PRINT.replace("%U", "root"))
    return machine.file.with_name("app")


@pytest.mark.parametrize(
    ("text", "mode", "reason"),
    [
        (LINE, 0o666, "its mode is 666 and not 644"),
        (f"{LINE}@Daily root other\n", 0o644, "line 2 is invalid"),
        (LINE.rstrip(), 0o644, "its last line does not end with a newline"),
    ],
)
def test_an_ignored_file_is_taken_over_only_after_it_is_corrected(machine, file, text, mode, reason):  # noqa: F811
    options = (os.fspath(file), "--dialect", "debian", "--take-over")
    file.write_text(text)
    file.chmod(mode)
    assert f"cron ignores this file, because {reason}" in machine.import_(*options, code=2)
    assert (file.read_text(), machine.enabled()) == (text, ["report", "tidy"])

    file.write_text(LINE)
    file.chmod(0o644)
    machine.import_(*options)
    assert machine.enabled() == ["report", "rotate", "tidy"]


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
@pytest.mark.parametrize(("version", "is_ignored"), [("3.0pl1-162", True), ("", True), ("3.0pl1-197", False)])
def test_a_setting_without_a_value_is_empty_if_cron_accepts_it(machine, file, monkeypatch, version, is_ignored):  # noqa: F811
    monkeypatch.setattr(crontabs, "PRINT", re.sub(r"\$\(dpkg-query .*?\)", version, crontabs.PRINT))
    file.write_text(f"#A=\nMAILTO= \n{LINE}")
    file.chmod(0o644)
    printed = machine.import_(os.fspath(file), "--dialect", "debian", "--take-over", code=2 if is_ignored else 0)
    assert ('because line 2 has no value: write MAILTO=""' in printed) == is_ignored
    assert ("rotate" in machine.enabled()) != is_ignored


def test_an_ignored_file_without_jobs_is_no_error(machine, file):  # noqa: F811
    file.write_text("A=1")
    assert "no jobs" in machine.import_(os.fspath(file), "--dialect", "debian", "--take-over")
